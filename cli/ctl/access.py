"""Passwords that the commands ask for. A password has no flag: other users of the machine could see it."""

from __future__ import annotations

import getpass
import sys
from functools import cache
from pathlib import Path

from chronik import _processes as processes
from chronik._kafka.client.settings.logins import PASSWORD
from chronik._values.lines import read_lines
from chronik._values.secret import read_secret
from cli.ctl.exits import reading, usage


@cache
def ask_password(question: str) -> str:
    """From a prompt without an echo, also if the standard input has records. Without a terminal, there is nobody to ask."""
    try:
        Path(processes.TERMINAL).open("rb").close()
    except OSError:
        raise usage(f"a password is needed; set {PASSWORD}") from None
    return getpass.getpass(question)


def new_password(user: str) -> str:
    """From a prompt, twice; without a terminal the first line of the standard input."""
    if not sys.stdin.isatty():
        with reading("the password"):
            try:
                password = read_secret(next(read_lines(sys.stdin.buffer), [b""])[0].decode())
            except UnicodeDecodeError:
                raise ValueError("is not Unicode text; save it as UTF-8") from None
    else:
        password = getpass.getpass(f"New password of {user}: ")
        if password and getpass.getpass("Again: ") != password:
            raise usage("the passwords differ; nothing was changed")
    if not password:
        raise usage("no password was given; type it, or send it to the standard input")
    return password
