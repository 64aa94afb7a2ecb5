"""Remembers the last process and the last flush of each other node, and answers the nodes that start (docs/formats/README.md#peers).

Heartbeats bring the numbers, so no write waits for them. They are stored in the file `peers` in the background. A missing or old file knows less, but
nothing false. Loop thread only, except for `PeersFile.run`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import msgspec
from crc32c import crc32c

from broker.metadata.image import BrokerImage
from broker.node.health.neighbours import NodeReport
from broker.node.parts.base import NodeBase
from broker.node.testimony import METHOD_TESTIMONY, Recovered, Sighting, Testimony, end_together
from raft.context import Context
from raft.peer import NEVER, Peer
from wal.entry import Entry
from wal.filesystem import FileSystem, read_file, write_durably

log = logging.getLogger("chronik_cluster")

METHOD_REMEMBERED = "node.remembered"
"""The question of releases before 0.9.0. Its payload is the id of the caller's directory."""
PEERS_FILE = "peers"
MAGIC = b"CHRNPRS1"
SAVE_EVERY_MS = 1_000
"""Shortest time between two writes of the file. The first change after a pause is written at once."""


class Remembered(msgspec.Struct, frozen=True):
    """The answer to METHOD_REMEMBERED: the last process of a data directory, and a flush that it has completed. 0: unknown."""

    incarnation: int = 0
    flushed_number: int = 0


class StoredPeers(msgspec.Struct, frozen=True):
    """The content of the file, by node id."""

    sightings: dict[int, Sighting] = {}
    addresses: dict[int, str] = {}


class PeersFile:
    """The file `peers`. As a job for a disk thread, it stores `content`."""

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self.path = f"{directory}/{PEERS_FILE}"
        self.entries: list[Entry] = []
        self.content = StoredPeers()

    def load(self) -> StoredPeers:
        try:
            if not self._fs.exists(self.path):
                return StoredPeers()
            data = read_file(self._fs, self.path)
            body = data[len(MAGIC) : -4]
            if data != _framed(body):
                raise ValueError("it is damaged, or of a later version")
            return msgspec.json.decode(body, type=StoredPeers)
        except (OSError, ValueError, msgspec.MsgspecError) as error:
            log.warning("%s cannot be read (%s); it is written again", self.path, error)
            return StoredPeers()

    def run(self) -> None:
        write_durably(self._fs, self.path, _framed(msgspec.json.encode(self.content)))


def _framed(body: bytes) -> bytes:
    return MAGIC + body + crc32c(MAGIC + body).to_bytes(4, "little")


class Witness:
    """A node's knowledge of the others. It answers from the start of the process, and learns from `watch` on.

    `recovered`, `on_testimony`: set while this node's own directory is being checked.
    """

    def __init__(self, base: NodeBase, last_report: Callable[[int], NodeReport | None]) -> None:
        """`last_report(node)`: its last health report, which has the last flush of a node before 0.9.0."""
        self._base = base
        self._last_report = last_report
        self._file = PeersFile(base.files, base.directory)
        self._stored = self._file.load()
        self._context: Context | None = None
        self._out_of_date: dict[int, Sighting] = {}  # by node: the sighting that has proved an older copy
        self._told_addresses: dict[int, str] = {}  # of the nodes that have asked
        self._idle = asyncio.Event()  # no write of the file runs
        self._idle.set()
        self._is_changed = False
        self._is_resting = False
        self._is_failing = False
        identity = base.identities.load()
        self.cluster_id = identity.cluster_id if identity is not None else ""
        self.recovered: Recovered | None = None
        self.on_testimony: Callable[[Testimony], None] | None = None

    def serve(self) -> None:
        self._base.links.serve(METHOD_TESTIMONY, self._serve_testimony, open_to_joiners=True)
        self._base.links.serve(METHOD_REMEMBERED, self._serve_remembered, open_to_joiners=True)

    def watch(self, context: Context, cluster_id: str) -> None:
        """Learn from the heartbeats that this driver receives."""
        self._context = context
        self.cluster_id = cluster_id
        context.on_peer_flushed = self.note_change

    # Testimonies

    def testimony(self) -> Testimony:
        sightings = self._sightings()
        # A node that has been seen again since runs with another directory than the refused one.
        still_stopped = [node for node, proof in self._out_of_date.items() if node in sightings and sightings[node].durable() == proof]
        own = self._base.image().brokers.get(self._base.node_id)
        return Testimony(
            self._base.node_id,
            self.cluster_id,
            takes_part=self._context is not None,
            is_registered=own is not None and own.incarnation == self._base.incarnation,
            recovered=self.recovered,
            sightings=sightings,
            addresses=self.addresses(),
            out_of_date=tuple(still_stopped),
        )

    def addresses(self) -> dict[int, str]:
        """Return the addresses of this node and of the others, as far as it knows them."""
        links = self._base.links
        return self._stored.addresses | links.peers | self._told_addresses | {self._base.node_id: links.own_address}

    def hear(self, testimony: Testimony) -> None:
        """Take note of another node's question or answer. A node with an empty directory has no cluster id."""
        node = testimony.node_id
        if node == self._base.node_id or testimony.cluster_id not in ("", self.cluster_id):
            return
        if node in testimony.addresses:
            self._told_addresses[node] = testimony.addresses[node]
        seen = self._sightings().get(node)
        if seen is not None and testimony.recovered is not None and testimony.recovered.lacks(seen):
            self._out_of_date[node] = seen.durable()
        else:
            self._out_of_date.pop(node, None)
        if self.on_testimony is not None:
            self.on_testimony(testimony)

    async def _serve_testimony(self, _sender: int, payload: bytes) -> bytes:
        self.hear(msgspec.msgpack.decode(payload, type=Testimony))
        return msgspec.msgpack.encode(self.testimony())

    async def _serve_remembered(self, sender: int, directory_id: bytes) -> bytes:
        known = self._base.image().brokers.get(sender)
        if known is None or known.directory_id.encode() != directory_id:
            return msgspec.msgpack.encode(Remembered())
        return msgspec.msgpack.encode(Remembered(known.incarnation, self._reported_flush(sender, known.incarnation)))

    def _sightings(self) -> dict[int, Sighting]:
        """Combine the file, the driver's peers and the metadata. The file's sightings of removed nodes are dropped."""
        image = self._base.image()
        removed = image.generations.keys() - image.brokers.keys()
        sightings = {node: seen for node, seen in self._stored.sightings.items() if node not in removed}
        for node, broker in image.brokers.items():
            seen = self._seen_first_hand(broker) or sightings.get(node)
            if seen is None or seen.incarnation < broker.incarnation:
                seen = Sighting(broker.directory_id, broker.incarnation)
            sightings[node] = seen
        sightings.pop(self._base.node_id, None)
        return sightings

    def _seen_first_hand(self, broker: BrokerImage) -> Sighting | None:
        context = self._context
        peer = context.peers.get(broker.node_id) if context is not None else None
        if context is None or peer is None or not peer.incarnation:
            return None
        if peer.incarnation >> 32 < broker.generation:  # a process of the directory that this one has replaced
            return None
        flushed_number = max(peer.flushed_number, self._reported_flush(broker.node_id, peer.incarnation))
        saw_end = _saw_end(context, peer, self._base.node_id)
        return Sighting(broker.directory_id, peer.incarnation, flushed_number, is_first_hand=True, saw_end=saw_end)

    def _reported_flush(self, node: int, incarnation: int) -> int:
        report = self._last_report(node)
        return report.flushed_number if report is not None and report.incarnation == incarnation else 0

    # The file

    def note_change(self) -> None:
        """Store the sightings and the addresses soon."""
        self._is_changed = True
        if self._idle.is_set() and not self._is_resting:
            self._maybe_save()

    async def stop(self, timeout_s: float) -> None:
        """Submit the last changes to the disk. Call it after the driver has stopped, and before the disk does."""
        try:
            await asyncio.wait_for(self._idle.wait(), timeout_s)
        except TimeoutError:
            log.warning("%s is not up to date, because the disk does not respond", self._file.path)
        else:
            self._maybe_save()
        self._context = None

    def _maybe_save(self) -> None:
        if not self._is_changed or self._context is None:
            return
        self._is_changed = False
        sightings = {node: seen.durable() for node, seen in self._sightings().items()}
        addresses = self._stored.addresses | self._base.links.peers
        content = StoredPeers(sightings, {node: addresses[node] for node in sightings if node in addresses})
        if content != self._stored:
            self._idle.clear()
            self._file.content = content
            self._base.disk.submit_read(self._file, self._saved)

    def _saved(self, error: BaseException | None) -> None:
        if error is None:
            self._stored = self._file.content
        else:
            self._is_changed = True
            if not self._is_failing:
                log.warning("%s cannot be written; retrying: %s", self._file.path, error)
        self._is_failing = error is not None
        self._is_resting = True
        self._idle.set()
        self._base.clock.call_later(SAVE_EVERY_MS, self._end_rest)

    def _end_rest(self) -> None:
        self._is_resting = False
        if self._idle.is_set():
            self._maybe_save()


def _saw_end(context: Context, peer: Peer, own: int) -> bool:
    """Whether the peer's process has ended, and this node has not lost another peer at that time or since.

    Otherwise this node may be the one that is cut off, perhaps by a firewall that closes connections. The peer may then have gone on,
    or have run again, with that other one as its majority. The peer's fellow workers do not count here: it awaits their answers.
    """
    if not peer.has_ended():
        return False
    heartbeat_gap_ms = context.timing.suspect_after // 2
    others = [other for other in context.peers.values() if other is not peer and not end_together(peer.node, other.node, own)]
    lost = [other for other in others if other.has_ended() or not context.responds(other)]
    return all(other.responded_ms == NEVER or other.responded_ms < peer.closed_ms - heartbeat_gap_ms for other in lost)
