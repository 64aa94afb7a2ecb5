"""Mirrors as `__meta` stores them. The structs are parts of records: a new field needs a default."""

from __future__ import annotations

import re

import msgspec

from chronik._kafka.security.acls import Acl
from chronik._kafka.security.client_access import ClientAccess

LOCAL_SETTINGS = frozenset({"leader.replication.throttled.replicas", "follower.replication.throttled.replicas"})
"""Settings of a topic that name brokers. All others follow the source."""
NOTHING_SELECTED = "the mirror selects no topic of the source; check its pattern, and the rights of its user there"


SourceAccess = ClientAccess
"""TLS and login for the source. Its fields are stored in `__meta`."""


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """A partition's committed records below the offset `own` are in the source, below `source`. `sent` of them came from a revert."""

    own: int = 0
    source: int = 0
    sent: int = 0


class Handover(msgspec.Struct, frozen=True, omit_defaults=True):
    """Where a topic was promoted. Below `ends`, both sides have the same offsets. A revert writes as `producer_id`, and advances `cursors`.

    `closings` is the number that the partitions' logs should have (`broker.mirror.closing`).
    """

    topic_id: bytes
    source_id: bytes
    ends: tuple[int, ...]
    cursors: dict[int, Cursor] = {}
    producer_id: int = -1
    closings: int = 0

    @property
    def closed(self) -> bool:
        return self.closings % 2 == 1

    def end(self, partition: int) -> int:
        return self.ends[partition] if partition < len(self.ends) else 0

    def cursor(self, partition: int) -> Cursor:
        return self.cursors.get(partition) or Cursor(self.end(partition), self.end(partition))


class Mirror(msgspec.Struct, frozen=True, omit_defaults=True):
    """The settings of one mirror.

    `servers`: "host:port" of the source. `topics`: a pattern for `selects`. `replicas` 0: none is named. `bytes_per_second`: for each broker, 0
    = no limit.

    `promoted`: topics that belong to this cluster. `ended`: all were promoted, and no new ones are followed. `copied_acls`: those that the mirror has
    added, and removes when the source does. `handovers` (by topic) and `quotas` need feature level 8.
    """

    name: str
    servers: tuple[str, ...]
    cluster_id: str = ""
    access: SourceAccess = SourceAccess()
    topics: str = ""
    replicas: int = 0
    acls: bool = False
    bytes_per_second: int = 0
    paused: bool = False
    ended: bool = False
    promoted: tuple[str, ...] = ()
    copied_acls: tuple[Acl, ...] = ()
    handovers: dict[str, Handover] = {}
    quotas: bool = False
    detached: bool = False
    """By a restore, at feature level 9: nothing is sent to the source until the mirror is resumed."""


class TopicOrigin(msgspec.Struct, frozen=True, omit_defaults=True):
    """Marks a topic as a copy until all its partitions are promoted. `source_id`: the topic's id there, zeros if it has none.

    `closed` marks a promoted topic that a revert has closed for writes. It is no copy.
    """

    mirror: str
    source_id: bytes
    promoting: bool = False
    closed: bool = False


def selects(pattern: str, topic: str) -> bool:
    """Whether the regular expression matches the whole name. "" selects all."""
    return not pattern or re.fullmatch(pattern, topic) is not None
