"""Names the ACLs that a request needs, so that its refusal can print the command that grants the missing one. Pure.

A refusal's code says only which kind of resource was refused. So each request states its needs where it checks its response.
"""

from __future__ import annotations

import shlex
from typing import NamedTuple

from chronik._kafka.errors import ErrorCode

UNKNOWN_USER = "USER"
"""The placeholder for a user whose name only the broker knows: that of a token or a certificate."""
UNKNOWN_TOPIC = "TOPIC"
"""The placeholder for a topic whose name the broker hides."""


class Right(NamedTuple):
    """Some operations on one resource, as `--operation` spells them. `refusal` is the code that a broker returns to a user who lacks them."""

    refusal: ErrorCode
    flags: tuple[str, ...]
    operations: tuple[str, ...]


def on_topic(name: str, *operations: str) -> Right:
    return Right(ErrorCode.TOPIC_AUTHORIZATION_FAILED, ("--topic", name), operations)


def on_group(name: str, *operations: str) -> Right:
    return Right(ErrorCode.GROUP_AUTHORIZATION_FAILED, ("--group", name), operations)


def on_cluster(*operations: str) -> Right:
    return Right(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ("--cluster",), operations)


def for_producer_id(topic: str) -> Right:
    """Return the right to write a topic. It includes that to get a producer id, which is refused in the name of the cluster."""
    return on_topic(topic, "write")._replace(refusal=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)


class Needs(NamedTuple):
    """The rights that one user needs for one request."""

    user: str
    rights: tuple[Right, ...]

    def grant(self, code: int) -> str | None:
        """Return the command that grants what was refused with this code, or None if the request has not named that resource.

        Of several resources of one kind, any may have been refused. The command then names them all.
        """
        refused = [right for right in self.rights if right.refusal == code]
        return grant_command(self.user, *refused) if refused else None


def grant_command(user: str, *rights: Right) -> str:
    """Return the command for a shell. The `rights` have the same operations."""
    operations = [word for operation in rights[0].operations for word in ("--operation", operation)]
    resources = [word for right in rights for word in right.flags]
    return shlex.join(["chronik", "acl", "add", user, *operations, *resources])
