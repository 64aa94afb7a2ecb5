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
from broker.node.health.neighbours import Neighbours
from broker.node.parts.base import NodeBase
from chronik._base.errors import DataDirectoryError

METHOD_REMEMBERED = "node.remembered"
CALL_TIMEOUT_MS = 500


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
    answers = await asyncio.gather(*(ask_remembered(base, address, identity.directory_id) for _, address in seeds))
    for (name, _), answer in zip(seeds, answers, strict=True):
        if missing := answer.missing_in(base.incarnation, recovered.flushed_number, recovered.is_damaged):
            base.identities.save(as_retired(identity))
            raise DataDirectoryError(
                f"this data directory is out of date: node {name} knows of {missing} of node {base.node_id}. It is an older copy, or its "
                "disk has lost writes. It lacks votes and records that the node has acknowledged. Start the node with its newest directory; "
                f"if that is lost, run chronik unregister {base.node_id} and start it with an empty one"
            )
    return any(answer.flushed_number for answer in answers)


async def ask_remembered(base: NodeBase, address: str, directory_id: str) -> Remembered:
    try:
        answer = await base.links.call_address(address, METHOD_REMEMBERED, directory_id.encode(), CALL_TIMEOUT_MS)
        return msgspec.msgpack.decode(answer, type=Remembered)
    except OSError, msgspec.MsgspecError:
        return Remembered()  # it is down, or has an older version
