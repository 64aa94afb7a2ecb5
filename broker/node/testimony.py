"""The statements by which nodes find out that a data directory is an older copy, and the rules that judge them (docs/adr/0123). Pure."""

from __future__ import annotations

from collections.abc import Mapping, Set
from typing import NamedTuple

import msgspec

from broker.io.cluster_time import machine_of

METHOD_TESTIMONY = "node.testimony"


class Sighting(msgspec.Struct, frozen=True, omit_defaults=True):
    """The last process of a data directory that a node knows of, and a flush that this process has completed (0: unknown).

    `is_first_hand`: the node has not restarted since it was connected to that process.
    `saw_end`: the node also saw the process end, and would have noticed a later one. So no other node knows more, except those that
    `end_together` with it.
    """

    directory_id: str
    incarnation: int
    flushed_number: int = 0
    is_first_hand: bool = False
    saw_end: bool = False

    def durable(self) -> Sighting:
        """Return the part that stays true when the node restarts."""
        return Sighting(self.directory_id, self.incarnation, self.flushed_number)


class Recovered(msgspec.Struct, frozen=True):
    """The state of a data directory at a start: its last process, its last flush, and whether any of it is damaged."""

    directory_id: str
    incarnation: int
    flushed_number: int
    is_damaged: bool = False

    def lacks(self, seen: Sighting) -> str:
        """Return what the directory lacks, "" if nothing. A damaged one may lack flushes, because its replicas are rebuilt."""
        if seen.directory_id != self.directory_id:
            return ""
        if seen.incarnation > self.incarnation:
            return "a later start"
        if self.is_last_process(seen) and seen.flushed_number > self.flushed_number and not self.is_damaged:
            return "later writes"
        return ""

    def is_last_process(self, seen: Sighting) -> bool:
        return seen.directory_id == self.directory_id and seen.incarnation == self.incarnation


class Testimony(msgspec.Struct, frozen=True):
    """One node's knowledge of the others. The question and the answer are both a testimony, so one call informs both nodes.

    `recovered`: the sender's own directory, while it is being checked. `takes_part`: the sender votes and replicates.
    `is_registered`: its process is in the metadata, so it has reported any outage that it has seen.
    `out_of_date`: the nodes that the sender has found to be older copies. They have stopped, so nobody waits for them.
    """

    node_id: int
    cluster_id: str
    takes_part: bool = False
    is_registered: bool = False
    recovered: Recovered | None = None
    sightings: dict[int, Sighting] = {}
    addresses: dict[int, str] = {}
    out_of_date: tuple[int, ...] = ()


class Members(NamedTuple):
    """The node ids in the configuration of `__meta`, to which every broker belongs."""

    all: Set[int]
    voters: Set[int]

    def absent(self, own: int, heard: Mapping[int, Testimony]) -> set[int]:
        """Return the members whose knowledge is missing."""
        stopped = {node for testimony in heard.values() for node in testimony.out_of_date}
        return set(self.all) - {own} - heard.keys() - stopped

    def can_work(self, own: int, heard: Mapping[int, Testimony]) -> bool:
        """Whether the cluster may work without the absent members. The voters of a node that was away may be outdated."""
        present = self.voters - self.absent(own, heard)
        return 2 * len(present) > len(self.voters) or any(testimony.takes_part for testimony in heard.values())

    def has_registered_majority(self, heard: Mapping[int, Testimony]) -> bool:
        """Whether the cluster already works without the starting node."""
        registered = {node for node, testimony in heard.items() if testimony.is_registered}
        return 2 * len(registered.intersection(self.voters)) > len(self.voters)


def end_together(node: int, other: int, witness: int) -> bool:
    """Whether both are workers of one machine that is not the witness's. It loses them at once when that machine's supervisor stops."""
    return machine_of(node) == machine_of(other) != machine_of(witness)


def is_vouched_for(own: int, recovered: Recovered, heard: Mapping[int, Testimony], absent: Set[int]) -> bool:
    """Whether a node saw the last process of `own` end, so that none of the `absent` nodes can know more of it."""
    for witness, testimony in heard.items():
        seen = testimony.sightings.get(own)
        saw_end = seen is not None and seen.saw_end and recovered.is_last_process(seen)
        if saw_end and not any(end_together(own, other, witness) for other in absent):
            return True
    return False
