"""`kafka-server-start` and `kafka-storage`."""

from __future__ import annotations

import os
import secrets
import sys

from cli.standins.options import Options
from cli.standins.topics import uuid_text


def start(name: str, arguments: list[str]) -> None:
    options = Options(name)
    options.add_argument("file", help="server.properties")
    options.add_argument("--override", action="append", default=[], metavar="NAME=VALUE")
    given = options.read(arguments)
    overrides = (f"--kafka-setting={text}" for text in given.override)
    os.execvp("chronik-server", ["chronik-server", "start", "--config", given.file, *overrides])


def storage(name: str, arguments: list[str]) -> None:
    options = Options(name)
    options.add_argument("command", choices=["random-uuid", "format"])
    options.add_argument("--cluster-id", "-t")
    options.add_argument("--config", "-c")
    options.add_argument("--ignore-formatted", "-g", action="store_true")
    options.add_argument("--standalone", "-s", action="store_true")
    if options.read(arguments).command == "format":
        print("Nothing to format: a node prepares its directory at the first start, and chooses the cluster's id.", file=sys.stderr)
    else:
        print(uuid_text(bytes([secrets.randbelow(248)]) + secrets.token_bytes(15)))  # it must not begin with a hyphen
