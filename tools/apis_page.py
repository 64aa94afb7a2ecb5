"""`python -m tools.apis_page [--check]`: write docs/reference/kafka-apis.md, or check that it is up to date (exit status 1 if not).

The page is generated from the registered handlers, their module docstrings and the definitions of the settings.
"""

from __future__ import annotations

import argparse
import re
import sys
from enum import Enum
from importlib import import_module
from pathlib import Path
from types import ModuleType

from broker.settings import BROKER_SETTINGS, TOPIC_SETTINGS, SettingDefinition
from broker.settings.groups import GROUP_SETTINGS
from broker.settings.listeners import is_listener_setting
from broker.settings.names import NODE_SETUP
from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.protocol.api_table import SERVED, ApiKey

FILE = Path(__file__).resolve().parents[1] / "docs" / "reference" / "kafka-apis.md"

_INTERNAL = "Kafka uses these between its nodes, where Chronik uses Raft over gRPC"

_HISTORY = re.compile(r"\. (?=v\d)")
"""End of the first sentence, where the history of the versions begins."""

REASONS: dict[int, str] = {
    **dict.fromkeys((4, 5, 6, 7, 52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 73, 82, 83, 84, 85, 86, 87), _INTERNAL),
    **dict.fromkeys(
        (80, 81), "the cluster chooses the voters of the metadata itself, and would undo the change ([membership.md](../operations/membership.md))"
    ),
    94: "no node is only a controller; UnregisterBroker removes both roles",
}


class _Effect(Enum):
    AT_ONCE = "Can be changed while the cluster runs"
    AT_START = "Read when a node starts"
    WITH_SETUP = "Read when a node starts with [`kafka_setup`](../guides/kafka-setup.md)"
    ONLY_FALSE = "Always treated as false"
    UNNEEDED = "Not needed in Chronik"
    NONE = "Accepted, but without effect"


def render() -> str:
    """The text of the page."""
    served = {key: import_module(f"broker.handlers.{ApiKey(key).name.lower()}") for key in SERVED}
    unserved: dict[str, list[str]] = {}
    for key in sorted(APIS.keys() - served.keys()):
        unserved.setdefault(REASONS.get(key, _INTERNAL), []).append(f"{APIS[key].name} ({key})")
    lines = [
        "# Kafka APIs",
        "",
        "<!-- This page is written by `make generate`. -->",
        "",
        "Produce is advertised from version 0, because librdkafka needs it (KAFKA-18659); its versions 0-2 are refused.",
        "The versions are those of Apache Kafka 4.4.0. InitProducerId 6 (two-phase commit) is unstable there, and advertised by neither.",
        "",
        "## Served",
        "The last column shows the rights that a user needs when ACLs are enforced ([acls.md](../guides/acls.md)).",
        "",
        "| key | API | versions | flexible from | what it does | needs |",
        "|---|---|---|---|---|---|",
        *(_served_row(key, served[key]) for key in sorted(served)),
        "",
        "## Not served",
        *(f"- {', '.join(names)}: {reason}." for reason, names in unserved.items()),
        "",
        "## Settings of topics",
        "All of Kafka's settings are accepted, validated, stored and described. A value without effect logs one warning.",
        "",
        *_settings(TOPIC_SETTINGS),
        "",
        "## Settings of groups",
        "Set them with `kafka-configs --entity-type groups` or `chronik config set group`, also before the group exists. They stay when it is",
        "deleted. Defaults and bounds come from the broker settings that begin with `group.`. If a bound changes, the nearest allowed value acts.",
        "",
        *_settings(GROUP_SETTINGS),
        "",
        "## Settings of brokers",
        "Write them in the [configuration file](configuration.md#kafkas-settings). Those in the first table can also be set with",
        "`chronik config set broker` or `kafka-configs --entity-type brokers`, for one broker or for all, and then take effect at once.",
        "",
        *_settings(BROKER_SETTINGS),
        "",
    ]
    return "\n".join(lines)


def _served_row(key: int, module: ModuleType) -> str:
    info = APIS[key]
    first, last = module.API.versions
    flexible = str(info.first_flexible_version) if info.first_flexible_version <= info.last_version else "never"
    return f"| {key} | {info.name} | {first}-{last} | {flexible} | {_summary(module)} | {module.API.rights.describe()} |"


def _summary(module: ModuleType) -> str:
    """The first sentence of the module docstring, without the name and versions before the colon."""
    head = " ".join((module.__doc__ or "").split("\n\n")[0].split())
    _, colon, rest = head.partition(":")
    text = _HISTORY.split(rest.strip() if colon else head)[0]
    return text.rstrip(".").replace("|", "\\|")


def _settings(definitions: dict[str, SettingDefinition]) -> list[str]:
    """A table for each way in which settings take effect."""
    lines = []
    for effect in _Effect:
        if rows := [_setting_row(one) for _, one in sorted(definitions.items()) if _effect(one) is effect]:
            lines += [f"### {effect.value}", "", "| setting | type | default | description |", "|---|---|---|---|", *rows, ""]
    return lines[:-1]


def _setting_row(one: SettingDefinition) -> str:
    default = "unset" if one.default is None else f"`{one.default}`" if one.default else "empty"
    text = re.sub(r"; acts only at the start, with kafka_setup", "", one.doc)  # The heading says so.
    text = re.sub(r"docs/(\w+/([\w-]+)\.md)", r"[\2](../\1)", text)
    return f"| `{one.name}` | {one.type.name.lower()} | {default} | {text} |"


def _effect(one: SettingDefinition) -> _Effect:
    if one.acts:
        return _Effect.AT_START if one.read_only else _Effect.AT_ONCE
    if one.ceiling is not None:
        return _Effect.ONLY_FALSE
    if one.name in NODE_SETUP or is_listener_setting(one.name):
        return _Effect.WITH_SETUP
    return _Effect.UNNEEDED if one.unneeded else _Effect.NONE


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.apis_page", description="Write the table of Kafka APIs.")
    parser.add_argument("--check", action="store_true", help="write nothing; fail when the page is not what would be written")
    parser.add_argument("--output", type=Path, default=FILE, help="file to write")
    options = parser.parse_args(arguments)
    text, path = render(), options.output
    present = path.read_text("utf-8") if path.exists() else ""
    if options.check:
        if present != text:
            print(f"{path} is not up to date; run python -m tools.apis_page", file=sys.stderr)
        return int(present != text)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, "utf-8")
    print(f"{path}: {'unchanged' if present == text else 'written'}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
