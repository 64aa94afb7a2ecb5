"""Decides whose declaration holds while versions of a service differ in a handler's limits or a schedule's rule.

The process that has started last decides. Each process stores its declaration at its start, and puts a hash of it, the mark, into its member's name.
A process follows another declaration while a member has that mark. Afterwards, as after a canary or a rollback, it stores its own again.

Processes of different releases read each other's marks, so neither hash may change.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from zlib import crc32

from chronik._kafka.client.administration.group_members import describe_share_members
from chronik._kafka.client.connection.client import Client

_LIMITS_SIGN = "~"


def limits_mark(values: Mapping[str, str | None]) -> str:
    """Return the mark of a handler's limits, or "" if it has none."""
    return f"{_LIMITS_SIGN}{crc32(repr(list(values.values())).encode()):08x}" if any(values.values()) else ""


def rule_mark(rule_text: str) -> str:
    """Return the mark of a schedule's rule."""
    return f"@{blake2b(rule_text.encode(), digest_size=4).hexdigest()}"


def members_of(client: Client, group: str, topic: str | None = None) -> list[str]:
    """Return the names of the group's members, or of those that read `topic`. Raises ClientError.

    A process that is not among them must store nothing: the others would take its declaration for that of a process that has ended.
    """
    members = (describe_share_members(client, group) or {}).get("members", ())
    return [one["member"] for one in members if topic is None or any(place["topic"] == topic for place in one["assignment"])]


def is_claimed(mark: str, members: list[str]) -> bool:
    """Whether one of the members has the declaration with this mark."""
    return any(mark in name if mark else _LIMITS_SIGN not in name for name in members)
