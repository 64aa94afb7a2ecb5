"""Finds out at the start, before the node votes, whether its data directory is an older copy: a backup, or a snapshot of its disk.

Such a node has forgotten votes and records that it has acknowledged. So it asks its seeds what they remember: its last start, from the metadata, and
its last flush, from its health reports. Seeds that do not respond are not waited for, or a whole cluster could not start. The registration of the
broker then still finds a copy from before its last start (`RegisterBroker.is_older_than`).

After an outage of all nodes nobody may remember, so an older copy can vote. `skip_terms` makes sure that the nodes with the newer entries notice it
(docs/adr/0123).
"""

from __future__ import annotations

import asyncio
from random import Random

import msgspec

from broker.metadata.joining.identity import as_retired
from broker.node.health.neighbours import Neighbours
from broker.node.parts.base import NodeBase
from chronik._base.errors import DataDirectoryError
from raft.driver import Driver

METHOD_REMEMBERED = "node.remembered"
CALL_TIMEOUT_MS = 500
TERMS_SKIPPED = (16, 272)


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


async def check_not_older(base: NodeBase) -> bool:
    """Raise DataDirectoryError for an older copy. It is marked as retired, so that the next start does not pass for a newer one.

    Returns False if no seed remembers the last process of this node, as after an outage of all. Then any node may be an older copy.
    """
    identity, store = base.identities.load(), base.store
    if identity is None or identity.state != "member" or identity.node_id != base.node_id:
        return True
    seeds = [seed for seed in base.links.seeds if seed.node_id != base.node_id]
    answers = await asyncio.gather(*(_ask(base, seed.address, identity.directory_id) for seed in seeds))
    damaged = bool(store.lost) or any(log.quarantined for log in store.groups.values())
    for seed, answer in zip(seeds, answers, strict=True):
        if missing := answer.missing_in(base.incarnation, store.flushed_number, damaged):
            base.identities.save(as_retired(identity))
            raise DataDirectoryError(
                f"this data directory is out of date: node {seed.name} knows of {missing} of node {base.node_id}. It is an older copy, or its "
                "disk has lost writes. It lacks votes and records that the node has acknowledged. Start the node with its newest directory; "
                f"if that is lost, run kraft-ctl unregister {base.node_id} and start it with an empty one"
            )
    return any(answer.flushed_number for answer in answers)


def skip_terms(driver: Driver, random: Random) -> None:
    """Make the next election of each recovered group skip a random number of terms.

    An older copy has forgotten its last terms. If they were used again, other entries would have the index and term of the forgotten ones, and
    Raft would take them for the same.
    """
    skipped = random.randrange(*TERMS_SKIPPED)
    for group in driver.groups.values():
        if not group.fresh and len(group.core.membership.voters) > 2:  # with fewer voters, each takes part in every election
            driver.elections.require_term(group, group.term + skipped)


async def _ask(base: NodeBase, address: str, directory_id: str) -> Remembered:
    try:
        answer = await base.links.call_address(address, METHOD_REMEMBERED, directory_id.encode(), CALL_TIMEOUT_MS)
        return msgspec.msgpack.decode(answer, type=Remembered)
    except (OSError, msgspec.MsgspecError):
        return Remembered()  # it is down, or has an older version
