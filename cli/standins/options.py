"""The options that Kafka's tools have in common, and the client that they describe."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NoReturn

from chronik._base.terminal import ONE_LINE, shown
from chronik._jobs.client.losses import loss_lines
from chronik._jobs.reports import JobLosses
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.client.retries import retry
from chronik._kafka.client.settings.url import is_url

WAIT_S = 60.0
"""Kafka's tools wait as long for a broker, and init lines rely on that."""
RESPONSE_S = 30.0


class _Once(argparse.Action):
    """Kafka refuses a second value. argparse would drop the first."""

    def __call__(self, parser: argparse.ArgumentParser, found: argparse.Namespace, value: object, flag: str | None = None) -> None:
        earlier = vars(found).setdefault("_values", {}).setdefault(self.dest, value)
        if earlier != value:
            parser.error(f"{flag} takes one value, but has two")
        setattr(found, self.dest, value)


class Options(argparse.ArgumentParser):
    """Reads options as Kafka does: also with one hyphen or shortened. Raises ValueError."""

    def __init__(self, name: str) -> None:
        super().__init__(prog=name, description="Chronik's stand-in for this command of Kafka. It has only the options below.")
        self.register("action", None, _Once)

    def for_client(self, *properties_flags: str) -> Options:
        self.add_argument("--bootstrap-server", "--broker-list", "-b", default="", metavar="HOST:PORT,...")
        self.add_argument("--command-config", *properties_flags, dest="properties", type=Path, metavar="FILE", help="for TLS and the login")
        return self

    def switches(self, *flags: str) -> None:
        for flag in flags:
            self.add_argument(flag, action="store_true")

    def actions(self, *flags: str) -> None:
        """Exactly one of them must be given. Its name becomes `action`."""
        self._choices = flags
        group = self.add_mutually_exclusive_group()
        for flag in flags:
            group.add_argument(flag, dest="action", action="store_const", const=flag.removeprefix("--"))

    def read(self, arguments: Sequence[str]) -> argparse.Namespace:
        found, rest = self.parse_known_args([re.sub(r"\A-(?=[a-z][a-z.-]+(=|\Z))", "--", one) for one in arguments])
        unknown = [one.partition("=")[0] for one in rest if one.startswith("-")]
        if {"--zookeeper", "-z", "--authorizer-properties"}.intersection(unknown):
            raise ValueError("there is no ZooKeeper; name a running node with --bootstrap-server HOST:PORT")
        if unknown:
            self.error(f"this stand-in does not support {', '.join(unknown)}")
        if getattr(found, "action", "") is None:
            self.error(f"give one of {', '.join(self._choices)}")
        if rest:
            warn(f"{len(rest)} argument(s) belong to no option, and are ignored as in Kafka")
        return found

    def error(self, message: str) -> NoReturn:
        raise ValueError(f"{message}; see --help, or use the command chronik or Kafka's own tool")


def warn(text: str) -> None:
    print(f"warning: {text}", file=sys.stderr)


def pairs(texts: Iterable[str], flag: str) -> dict[str, str]:
    """The error shows no text, which may be a password."""
    found = [text.partition("=") for text in texts]
    if not all(name.strip() and equals for name, equals, _ in found):
        raise ValueError(f"{flag} takes NAME=VALUE")
    return {name.strip(): value for name, _, value in found}


def connect(given: argparse.Namespace, wait_s: float = WAIT_S) -> Client:
    """A client whose cluster has answered."""
    if not given.bootstrap_server.strip():
        raise ValueError("--bootstrap-server is missing; give HOST:PORT of a node")
    if is_url(given.bootstrap_server):
        raise ValueError("Kafka's commands take no URL; give HOST:PORT and a properties file, or use the command chronik")
    texts = (re.sub(r"\A\w+://", "", text.strip()) for text in given.bootstrap_server.split(","))
    servers = parse_servers(",".join(f"localhost{text}" if text.startswith(":") else text for text in texts))
    client = Client(servers, min(RESPONSE_S, max(wait_s, 1)), access=_access(given.properties) if given.properties else Access())
    retry(lambda: client.metadata([]), wait_s)
    return client


def _access(path: Path) -> Access:
    from chronik._kafka.security.client_access import client_context
    from chronik._kafka.security.client_properties import read_access

    try:
        access, unused = read_access(path)
        if access.token_url:
            raise ValueError("this stand-in does not support OAUTHBEARER; use the command chronik")
        tls = client_context(access) if access.tls else None
    except (ValueError, OSError) as error:
        raise ValueError(f"{path}: {error}") from None
    if unused:
        warn(f"these settings in {path} have no effect: {', '.join(unused)}")
    return Access(Login(access.user, access.password, access.mechanism) if access.mechanism else None, tls)


def numbers(values: Iterable[int]) -> str:
    return ",".join(map(str, values))


def warn_of(losses: JobLosses) -> None:
    warn_each(loss_lines(losses))


def warn_each(lines: list[str]) -> None:
    """Kafka's tools never ask, so their stand-ins only warn."""
    for line in lines:
        print(shown(f"warning: {line}", sys.stderr, ONE_LINE), file=sys.stderr)
