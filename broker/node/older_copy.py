"""Finds out at the start, before the node votes, whether its data directory is an older copy: a backup, or a snapshot of its disk.

Such a node has forgotten votes and records that it has acknowledged. So it asks its seeds what they remember: its last start, from the metadata, and
its last flush, from its health reports. Seeds that do not respond are not waited for, or a whole cluster could not start. The registration of the
broker then still finds a copy from before its last start (`RegisterBroker.is_older_than`).

After an outage of all nodes nobody may remember, so an older copy can vote. `TermJump` makes sure that the nodes with the newer entries notice it
(docs/adr/0123). A node whose seeds have forgotten it, or that has none, asks the other members as soon as it knows them.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

import msgspec

from broker.metadata.joining.identity import as_retired
from broker.metadata.operations.controller import sleep
from broker.metadata.operations.epochs import FIRST_EPOCH_MAX
from broker.node.health.neighbours import Neighbours
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from chronik._base.errors import DataDirectoryError
from raft.core.replica_id import node_of

METHOD_REMEMBERED = "node.remembered"
CALL_TIMEOUT_MS = 500
TERMS_SKIPPED = (16, 272)
TERMS_BEGIN_MS = 1_767_225_600_000
"""The start of 2026. After an outage, a term is the number of seconds since then."""
ADDRESSES_WAIT_MS = 2_000
POLL_MS = 20


class Recovered(NamedTuple):
    """What the data directory had at the start: its last flush, and whether any of it was damaged."""

    flushed_number: int
    is_damaged: bool

    @classmethod
    def of(cls, base: NodeBase) -> Recovered:
        store = base.store
        return cls(store.flushed_number, bool(store.lost) or any(log.quarantined for log in store.groups.values()))


class Remembered(msgspec.Struct, frozen=True):
    """The last process of a data directory, and a flush that it has completed. 0: unknown."""

    incarnation: int = 0
    flushed_number: int = 0

    def missing_in(self, incarnation: int, flushed_number: int, damaged: bool) -> str:
        """What a directory lacks that starts with these numbers, "" if nothing. A `damaged` one may lack flushes: its replicas are rebuilt."""
        if self.incarnation >= incarnation:
            return "a later start"
        if self.incarnation == incarnation - 1 and self.flushed_number > flushed_number and not damaged:
            return "later writes"
        return ""


def serve_remembered(base: NodeBase, neighbours: Neighbours) -> None:
    """Answer the nodes that start."""

    async def remembered(sender: int, directory_id: bytes) -> bytes:
        known, report, found = base.image().brokers.get(sender), neighbours.last_report(sender), Remembered()
        if known is not None and known.directory_id.encode() == directory_id:
            found = Remembered(known.incarnation, report.flushed_number if report is not None and report.incarnation == known.incarnation else 0)
        return msgspec.msgpack.encode(found)

    base.links.serve(METHOD_REMEMBERED, remembered, open_to_joiners=True)


async def check_not_older(base: NodeBase, recovered: Recovered) -> bool:
    """Raise DataDirectoryError for an older copy. It is marked as retired, so that the next start does not pass for a newer one.

    Returns False if no seed remembers the last process of this node, as after an outage of all. Then any node may be an older copy.
    """
    identity = base.identities.load()
    if identity is None or identity.state != "member" or identity.node_id != base.node_id:
        return True
    seeds = [(seed.name, seed.address) for seed in base.links.seeds if seed.node_id != base.node_id]
    answers = await asyncio.gather(*(_ask(base, address, identity.directory_id) for _, address in seeds))
    for (name, _), answer in zip(seeds, answers, strict=True):
        if missing := answer.missing_in(base.incarnation, recovered.flushed_number, recovered.is_damaged):
            base.identities.save(as_retired(identity))
            raise DataDirectoryError(
                f"this data directory is out of date: node {name} knows of {missing} of node {base.node_id}. It is an older copy, or its "
                "disk has lost writes. It lacks votes and records that the node has acknowledged. Start the node with its newest directory; "
                f"if that is lost, run chronik unregister {base.node_id} and start it with an empty one"
            )
    return any(answer.flushed_number for answer in answers)


def term_after_outage(term: int, voters: int, now_ms: int, skipped: int) -> int:
    """Return the lowest term for a group's next election. `skipped`: a random number of terms, for when the clock is of no use.

    Elections are rarer than seconds, so the time is above all terms that an older copy has forgotten.
    """
    seconds = (now_ms - TERMS_BEGIN_MS) // 1000
    by_time = seconds if seconds < FIRST_EPOCH_MAX else 0  # a wrong clock must not use up the epochs
    if voters <= 2:  # each takes part in every election, so only clients can know of later terms
        return max(by_time, term + 1)
    return by_time if by_time >= term + TERMS_SKIPPED[0] else term + skipped


class TermJump:
    """Makes the next election of each recovered group skip terms. Create it before the driver starts.

    An older copy has forgotten its last terms. If they were used again, other entries would have the index and term of the forgotten ones, and
    Raft would take them for the same. So would consumers, which also ignore a leader whose epoch is below one that they know.
    """

    def __init__(self, base: NodeBase, member: Member, recovered: Recovered) -> None:
        self._base = base
        self._member = member
        self._recovered = recovered
        self._groups = [group for group in member.driver.groups.values() if not group.fresh]
        skipped = base.random.randrange(*TERMS_SKIPPED)
        now_ms = base.wall_time_ms()
        for group in self._groups:
            term = term_after_outage(group.term, len(group.core.membership.voters), now_ms, skipped)
            member.driver.elections.skip_to(group, term)

    async def maybe_call_off(self) -> None:
        """Skip no terms if a voter that is no seed remembers this very data directory. Call it before the node registers its new process.

        The node already takes part, so a voter that knows of more does not prove an older copy. Then the terms are skipped.
        """
        base, meta = self._base, self._member.meta_group
        seeds = {seed.node_id for seed in base.links.seeds}
        others = {node_of(voter) for voter in meta.core.membership.voters} - seeds - {base.node_id}
        if not others:
            return
        end_ms = base.clock.now_ms() + ADDRESSES_WAIT_MS
        while not others <= base.links.peers.keys() and base.clock.now_ms() < end_ms:  # they are in the log, which is being applied
            await sleep(base.clock, POLL_MS)
        addresses = [base.links.peers[node] for node in sorted(others) if node in base.links.peers]
        answers = await asyncio.gather(*(_ask(base, address, self._member.identity.directory_id) for address in addresses))
        is_remembered = any(answer.flushed_number for answer in answers)
        may_be_older = any(answer.missing_in(base.incarnation, *self._recovered) for answer in answers)
        if is_remembered and not may_be_older and not self._recovered.is_damaged:  # a damaged directory may lack writes
            for group in self._groups:
                self._member.driver.elections.skip_to(group, 0)


async def _ask(base: NodeBase, address: str, directory_id: str) -> Remembered:
    try:
        answer = await base.links.call_address(address, METHOD_REMEMBERED, directory_id.encode(), CALL_TIMEOUT_MS)
        return msgspec.msgpack.decode(answer, type=Remembered)
    except OSError, msgspec.MsgspecError:
        return Remembered()  # it is down, or has an older version
