"""`kafka-configs`: settings of topics, brokers and groups, and passwords of SCRAM."""

from __future__ import annotations

import re
from argparse import Namespace

from chronik._jobs.client.idle_limits import idle_limits_after
from chronik._jobs.client.setting_losses import setting_losses
from chronik._kafka.client.administration import topics, users
from chronik._kafka.client.connection.client import Client
from chronik._kafka.security.credentials import ITERATIONS, SHA_256, SHA_512
from cli.ctl.exits import warn
from cli.standins.options import Options, connect, pairs, warn_of

_KINDS = {"topics": "topic", "brokers": "broker", "groups": "group", "users": "user"}


def run(name: str, arguments: list[str]) -> None:
    options = Options(name).for_client()
    options.actions("--alter", "--describe")
    options.add_argument("--entity-type", action="append", default=[], choices=_KINDS)
    options.add_argument("--entity-name", action="append", default=[])
    for kind in _KINDS.values():
        options.add_argument(f"--{kind}", metavar="NAME")
    options.add_argument("--add-config", action="append", default=[], metavar="NAME=VALUE,NAME=[A,B]")
    options.add_argument("--delete-config", action="append", default=[], metavar="NAME,...")
    options.switches("--entity-default", "--all")
    given = options.read(arguments)
    kind, entity = _entity(given)
    new = {key: value.strip().removeprefix("[").removesuffix("]") for key, value in pairs(_items(given.add_config), "--add-config").items()}
    unset = _items(given.delete_config)
    if (given.action == "alter") != bool(new or unset):
        raise ValueError("--alter goes together with --add-config or --delete-config")
    if kind == "user" and (unset or not new or new.keys() - {SHA_256, SHA_512}):
        raise ValueError("for users, this stand-in only sets passwords of SCRAM; use `chronik user` or `chronik quota`")
    with connect(given) as client:
        if given.action == "describe":
            print(f"{'All' if given.all else 'Dynamic'} configs for {kind} {entity} are:")
            own = "all brokers" if given.entity_default else kind
            for row in topics.settings(client, kind, entity):
                if given.all or row["source"] == own:
                    print(f"  {row['name']}={'null' if row['value'] is None else row['value']}")
            return
        if kind == "user":
            _set_passwords(client, entity, new)
        else:
            losses = setting_losses(client, kind, entity, {**new, **dict.fromkeys(unset)})
            topics.change_settings(client, kind, entity, new, unset)
            warn_of(losses)
            for text in idle_limits_after(client, kind, entity, new):
                warn(text)
        print(f"Completed updating config for {kind} {entity}.")


def _items(texts: list[str]) -> list[str]:
    """Split at the commas outside brackets."""
    return [item.strip() for text in texts for item in re.split(r",(?![^\[]*\])", text) if item.strip()]


def _entity(given: Namespace) -> tuple[str, str]:
    short = {kind: name for kind in _KINDS.values() if (name := getattr(given, kind))}
    kinds, names = [*map(_KINDS.__getitem__, given.entity_type), *short], [*given.entity_name, *short.values()]
    if given.entity_default and kinds == ["broker"] and not names:
        return "broker", topics.ALL_BROKERS
    if given.entity_default or len(kinds) != 1 or len(names) != 1:
        raise ValueError("this stand-in needs one --entity-type with one --entity-name, or brokers with --entity-default")
    return kinds[0], names[0]


def _set_passwords(client: Client, user: str, new: dict[str, str]) -> None:
    found = {mechanism: re.fullmatch(r"(?:iterations=(\d+),)?password=(.+?)(?:,iterations=(\d+))?", text) for mechanism, text in new.items()}
    if not all(found.values()):
        raise ValueError(f"write a password as {SHA_512}=[password=...] or {SHA_512}=[iterations=8192,password=...]")
    for mechanism, match in found.items():
        if match:
            users.set_password(client, user, match[2], (mechanism,), int(match[1] or match[3] or ITERATIONS))
