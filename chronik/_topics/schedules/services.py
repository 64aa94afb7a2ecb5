"""Tells another service with a schedule of the same name from another version of this one.

Each member's name has a mark with two hashes: of the name in the `pyproject.toml` above its function, and of the function's code.
Different projects are different services. Without a project, only time tells: a rollout ends, and a clash does not.

Processes of different releases read each other's marks, so the hash of a project must not change. Those of 0.6.0 have no mark.
"""

from __future__ import annotations

import inspect
import re
import tomllib
from collections.abc import Iterator
from functools import cache
from hashlib import blake2b
from pathlib import Path
from types import CodeType
from typing import NamedTuple

from chronik._kafka.client.retries import WarnOnce
from chronik._topics.handlers import Function

ROLLOUT_S = 3600.0
"""Different code without a project is reported when it has run beside this for so long."""
_MARK = re.compile(r"#([0-9a-f]{6})?\.([0-9a-f]{6}):[^:]*$")


class _Service(NamedTuple):
    project: str | None
    code: str


def service_mark(function: Function) -> str:
    """Return the end of the role in a member's name. It is empty for a callable without code of its own."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if code is None:
        return ""
    project = _project_above(Path(code.co_filename).absolute().parent)
    return f"#{_hash(project) if project else ''}.{_hash(repr(list(_words(code))))}"


def _hash(text: str) -> str:
    return blake2b(text.encode(), digest_size=3).hexdigest()


def _words(code: CodeType) -> Iterator[str]:
    """Yield the names and texts that a function uses. Unlike its instructions, they hardly depend on the version of Python."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _words(constant)
        elif isinstance(constant, str):
            yield constant


@cache
def _project_above(folder: Path) -> str | None:
    """Return the name in the nearest `pyproject.toml` that has one, in the spelling that packaging tools compare."""
    try:
        settings = tomllib.loads((folder / "pyproject.toml").read_text("utf-8"))
        name: str = (settings.get("project") or settings["tool"]["poetry"])["name"]
        return re.sub(r"[-_.]+", "-", name).lower()
    except OSError, ValueError, KeyError, TypeError:
        return None if folder.parent == folder else _project_above(folder.parent)


def _service_of(member: str) -> _Service | None:
    found = _MARK.search(member)
    return None if found is None else _Service(found[1], found[2])


def _marks_of(one: _Service, other: _Service) -> tuple[str, ...]:
    """Return the parts of their members' names by which two services differ. That of a project lasts through its rollouts."""
    if one.project and other.project:
        return f"#{one.project}.", f"#{other.project}."
    return f"#{one.project or ''}.{one.code}:", f"#{other.project or ''}.{other.code}:"


class ClashWatch:
    """Warns when another service has a schedule, too. `member` is the name of this process in its group."""

    def __init__(self, name: str, member: str) -> None:
        self._name = name
        self._own = _service_of(member)
        self._first_seen_s: dict[_Service, float] = {}
        """It has the other services and versions of the last check."""
        self._warnings = WarnOnce()

    def check(self, members: list[str], now_s: float) -> tuple[str, ...]:
        """Return the marks of this service and of one other, for `State.rivals`. Without a clash, there are none."""
        services = {_service_of(member): member for member in sorted(members)}
        others = {service: member for service, member in services.items() if service is not None and service != self._own}
        self._first_seen_s = {service: self._first_seen_s.get(service, now_s) for service in others}
        problems = {service: self._problem(service, member, now_s) for service, member in others.items()}
        self._warnings.report(*filter(None, problems.values()))
        rival = next((service for service, problem in problems.items() if problem), None)
        return () if rival is None or self._own is None else _marks_of(self._own, rival)

    def _problem(self, other: _Service, member: str, now_s: float) -> str | None:
        if self._own is None:
            return None
        process = ":".join(member.split(":")[:2])
        advice = "each tick runs in only one of them. Give each schedule its own name="
        if self._own.project and other.project:
            is_clash = self._own.project != other.project
            return f"Schedule {self._name} also belongs to another service, in the process {process}, so {advice}" if is_clash else None
        if self._own.code != other.code and now_s - self._first_seen_s[other] >= ROLLOUT_S:
            fact = f"Schedule {self._name} has had another function for an hour or more, in the process {process}"
            return f"{fact}. If that is another service, {advice}"
        return None
