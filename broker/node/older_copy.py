"""Finds out at the start, before the node votes, whether its data directory is an older copy: a backup, or a snapshot of its disk (docs/adr/0123).

Such a node has forgotten votes and records that it has acknowledged. So it asks all other nodes what they have seen of it
(`broker.node.witness`), and refuses to start if one knows more. It goes on when all have answered, or when one saw its last
process end. Otherwise an absent node may be the only one that knows, and is awaited for `cluster.raft.peer_wait_ms`.
That time begins when the cluster could work without the absent nodes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

import msgspec

from broker.io.links import UnknownMethodError
from broker.io.seal import Seal
from broker.metadata.operations.controller import sleep
from broker.node.last_flush import last_flush
from broker.node.parts.base import NodeBase
from broker.node.parts.progress import Progress
from broker.node.testimony import METHOD_TESTIMONY, Members, Recovered, Sighting, Testimony, is_vouched_for
from broker.node.witness import METHOD_REMEMBERED, Remembered, Witness
from broker.replicas.forced_recovery import read_image
from chronik._base.errors import DamageError, DataDirectoryError
from raft.core.cluster_id import is_recovery_of
from raft.core.membership import decode
from raft.core.replica_id import node_of
from wal.entry import META_GROUP
from wal.filesystem import read_file, write_durably
from wal.snapshot import SnapshotStore

log = logging.getLogger("chronik_cluster")

REFUSAL_FILE = "out-of-date.txt"
"""Has the reason of a refusal. Later starts are refused, too, because the node that knew may be down by then."""
ACCEPT_FILE = "accept-older-copy"
"""Made by an operator after all nodes have gone back. It counts for one start."""
FIRST_ANSWERS_MS = 500
"""Time that every node gets for its answer, even if none has to be awaited."""
CALL_TIMEOUT_MS = 5_000
ASK_EVERY_MS = 500
LOG_AFTER_MS, LOG_EVERY_MS = 2_000, 10_000


class Start(NamedTuple):
    """The result of the check.

    `is_remembered`: a node that has run since remembers the last process. Otherwise this directory may be an older copy.
    `evidence`: whether all disks may have gone back in an outage, as the node reports it to `__meta`. INTACT: it reports none.
    """

    is_remembered: bool = True
    evidence: Seal = Seal.INTACT


async def check_not_older(base: NodeBase, witness: Witness, progress: Progress) -> Start:
    """Raise DataDirectoryError for an older copy; otherwise store the number of this start. `progress.reasons` says what the node waits for."""
    files = base.files
    identity = base.identities.load()
    if identity is None or identity.state != "member" or identity.node_id != base.node_id:
        base.begin_incarnation(base.incarnation)
        return Start()
    refusal_path, accept_path = f"{base.directory}/{REFUSAL_FILE}", f"{base.directory}/{ACCEPT_FILE}"
    is_accepted = files.exists(accept_path)
    if files.exists(refusal_path) and not is_accepted:
        raise DataDirectoryError(_refusal(base, read_file(files, refusal_path).decode(errors="replace").strip()))

    store = base.store
    is_damaged = bool(store.lost) or any(group_log.quarantined for group_log in store.groups.values())
    flushed_number = last_flush(base) if base.config.cluster_enabled else store.flushed_number
    recovered = Recovered(identity.directory_id, base.incarnation - 1, flushed_number, is_damaged)
    inquiry = Inquiry(base, witness, progress, recovered, is_accepted)
    if base.config.cluster_enabled:
        await inquiry.run()
    proof = inquiry.proof()
    if proof and not is_accepted:
        write_durably(files, refusal_path, f"{proof}\n".encode())
        raise DataDirectoryError(_refusal(base, proof))

    base.begin_incarnation(inquiry.last_incarnation() + 1)
    if is_accepted:
        log.warning("%s exists, so this data directory is used even if it is out of date%s", accept_path, f": {proof}" if proof else "")
        for path in filter(files.exists, (refusal_path, accept_path)):
            files.remove(path)
        files.sync_directory(base.directory)
        return Start(is_remembered=False, evidence=Seal.COPIED)  # the operator knows it, whatever the file system shows
    return inquiry.start()


def _refusal(base: NodeBase, proof: str) -> str:
    return (
        f"this data directory is out of date: {proof}. It is an older copy, or its disk has lost writes. It lacks votes and records that the node "
        f"has acknowledged. Start the node with its newest directory; if that is lost, run chronik unregister {base.node_id} and start it with an "
        f"empty one. Only if all nodes have gone back to snapshots, create the empty file {base.directory}/{ACCEPT_FILE} and start it again "
        "(docs/operations/backup-to-files.md)"
    )


class Inquiry:
    """One start's questions to the other nodes, and their answers. `is_accepted`: a proof does not end the questions."""

    def __init__(self, base: NodeBase, witness: Witness, progress: Progress, recovered: Recovered, is_accepted: bool) -> None:
        self._base = base
        self._witness = witness
        self._progress = progress
        self._recovered = recovered
        self._is_accepted = is_accepted
        self._members = _members(base)
        self._heard: dict[int, Testimony] = {}
        self._older_releases: dict[str, Sighting] = {}  # the answers of nodes before 0.9.0, by address
        self._is_in_other_cluster = False
        self._asking: dict[str, asyncio.Task[None]] = {}  # by address
        self._addresses: dict[int, str] = {}  # the newest one of each node
        self._untried: set[str] = set()  # addresses whose first call may still be answered in time
        self._silences: dict[str, str] = {}  # by address: why no node answers
        self._changed = asyncio.Event()
        self._end_ms: int | None = None  # of the wait for absent nodes; None while the cluster cannot work without them
        self._log_ms = base.clock.now_ms() + LOG_AFTER_MS
        self._is_running = False
        self._has_given_up = False

    # The result

    def proof(self) -> str:
        """Return why the directory is an older copy, "" if no answer says so."""
        for name, seen in self._sightings():
            if missing := self._recovered.lacks(seen):
                return f"node {name} knows of {missing} of node {self._base.node_id}"
        return ""

    def last_incarnation(self) -> int:
        """Return the last process of this directory or of its original."""
        known = [seen.incarnation for _, seen in self._sightings() if seen.directory_id == self._recovered.directory_id]
        return max([self._recovered.incarnation, *known])

    def start(self) -> Start:
        """A node that was away for long is not remembered either. If the cluster works without it, the others have reported any outage."""
        is_remembered = not self._has_given_up and any(seen.is_first_hand for seen in self._sightings_of_last_process())
        follows_outage = not is_remembered and not self._members.has_registered_majority(self._heard)
        return Start(is_remembered, self._base.provenance.seal if follows_outage else Seal.INTACT)

    def _sightings(self) -> Iterator[tuple[str, Sighting]]:
        """Yield what each node has seen of this one, with that node's name."""
        own = self._base.node_id
        for node, testimony in self._heard.items():
            if own in testimony.sightings:
                yield str(node), testimony.sightings[own]
        for address, seen in self._older_releases.items():
            yield f"at {address}", seen

    def _sightings_of_last_process(self) -> list[Sighting]:
        return [seen for _, seen in self._sightings() if self._recovered.is_last_process(seen)]

    # Waiting

    async def run(self) -> None:
        """Ask until an answer proves an older copy, or no further answer is awaited."""
        self._witness.recovered = None if self._is_accepted else self._recovered
        self._witness.on_testimony = self._on_testimony
        self._is_running = True
        try:
            self._ask_known_nodes()
            self._base.clock.call_later(FIRST_ANSWERS_MS, self._tick)
            while not self._is_over():
                await self._changed.wait()
                self._changed.clear()
        finally:
            self._is_running = False
            self._witness.on_testimony = None
            self._progress.reasons = ()
            for task in self._asking.values():
                task.cancel()
        if self._is_accepted or not self.proof():
            self._witness.recovered = None  # a node that is refused goes on showing why

    def _tick(self) -> None:
        self._untried.clear()
        self._changed.set()
        if self._is_running:
            self._base.clock.call_later(FIRST_ANSWERS_MS, self._tick)

    def _is_over(self) -> bool:
        base, now_ms = self._base, self._base.clock.now_ms()
        for task in self._asking.values():
            if task.done():
                task.result()  # raises its unexpected error
        if self.proof() and not self._is_accepted:
            return True
        if self._untried:
            return False
        absent = self._members.absent(base.node_id, self._heard)
        if not absent or self._needs_no_further_answer(absent):
            return True
        if self._end_ms is None and self._members.can_work(base.node_id, self._heard):
            self._end_ms = now_ms + base.config.raft.peer_wait_ms
        if self._end_ms is not None and now_ms >= self._end_ms:
            log.warning("the node starts without an answer of %s; if its data directory is an older copy, records can be lost", _names(absent))
            self._has_given_up = True
            return True
        self._report(absent, now_ms)
        return False

    def _needs_no_further_answer(self, absent: set[int]) -> bool:
        """Nodes before 0.9.0 cannot tell whether they saw the end, and a rolling upgrade must not wait. Another cluster refuses this node anyway."""
        if self._older_releases or self._is_in_other_cluster:
            return True
        return is_vouched_for(self._base.node_id, self._recovered, self._heard, absent)

    def _report(self, absent: set[int], now_ms: int) -> None:
        text = f"the node waits for {_names(absent)}, which may know that its data directory is an older copy; "
        if self._end_ms is None:
            text += "it cannot start without a majority; start the other nodes, or see docs/operations/majority-lost.md if they are lost"
        else:
            left_s = -((now_ms - self._end_ms) // 1000)
            text += f"it starts without an answer in {left_s} s (cluster.raft.peer_wait_ms)"
        reasons = [text]
        for node in sorted(absent):
            address = self._addresses.get(node, "")
            if address in self._silences:
                reasons.append(f"node {node} ({address}) does not answer: {self._silences[address]}")
        self._progress.reasons = tuple(reasons)
        if now_ms >= self._log_ms:
            self._log_ms = now_ms + LOG_EVERY_MS
            for reason in reasons:
                log.warning("%s", reason)

    # Asking

    def _ask_known_nodes(self) -> None:
        """Ask the seeds, and all members at the addresses that this directory has."""
        base = self._base
        seeds = [seed for seed in base.links.seeds if seed.node_id != base.node_id]
        addresses = self._witness.addresses() | {seed.node_id: seed.address for seed in seeds}
        if not self._members.all <= addresses.keys():
            addresses = _registered_addresses(base) | addresses
        for seed in seeds:
            self._begin_asking(seed.node_id, seed.address)
        for node in sorted(self._members.all & addresses.keys()):
            self._begin_asking(node, addresses[node])

    def _begin_asking(self, node: int, address: str) -> None:
        if node == self._base.node_id or address == self._base.links.own_address:
            return
        self._addresses.setdefault(node, address)
        if address not in self._asking:
            self._addresses[node] = address
            self._untried.add(address)
            self._asking[address] = asyncio.ensure_future(self._keep_asking(address))

    def _on_testimony(self, testimony: Testimony) -> None:
        self._heard[testimony.node_id] = testimony
        for node, address in testimony.addresses.items():
            if node not in self._heard:  # it may have moved, or have joined after this directory was copied
                self._begin_asking(node, address)
        self._changed.set()

    async def _keep_asking(self, address: str) -> None:
        """Ask also after an answer, because the node may learn more."""
        while True:
            has_answered = await self._ask(address)
            self._untried.discard(address)
            self._changed.set()
            await sleep(self._base.clock, ASK_EVERY_MS)
            if not has_answered:
                self._silences[address] = await self._base.links.why_silent(address)

    async def _ask(self, address: str) -> bool:
        """Return whether a node has answered."""
        question = msgspec.msgpack.encode(self._witness.testimony())
        try:
            try:
                answer = await self._base.links.call_address(address, METHOD_TESTIMONY, question, CALL_TIMEOUT_MS)
            except UnknownMethodError:
                self._older_releases[address] = await self._ask_older_release(address)
                return True
            testimony = msgspec.msgpack.decode(answer, type=Testimony)
        except OSError, msgspec.MsgspecError:
            return False
        self._is_in_other_cluster |= self._shows_other_cluster(address, testimony.cluster_id)
        self._witness.hear(testimony)
        return True

    async def _ask_older_release(self, address: str) -> Sighting:
        directory_id = self._recovered.directory_id
        known = Remembered()
        with suppress(UnknownMethodError):
            answer = await self._base.links.call_address(address, METHOD_REMEMBERED, directory_id.encode(), CALL_TIMEOUT_MS)
            known = msgspec.msgpack.decode(answer, type=Remembered)
        return Sighting(directory_id, known.incarnation, known.flushed_number, is_first_hand=known.flushed_number > 0)

    def _shows_other_cluster(self, address: str, cluster_id: str) -> bool:
        """Whether a seed belongs to another cluster, or this one was recovered by force. Any other stranger may have a member's former address."""
        own_id = self._witness.cluster_id
        is_seed = any(seed.address == address for seed in self._base.links.seeds)
        return (is_seed and cluster_id not in ("", own_id)) or is_recovery_of(bytes.fromhex(cluster_id), bytes.fromhex(own_id))


def _members(base: NodeBase) -> Members:
    """Return the newest configuration in the log of `__meta`. Without one, nobody is awaited: the node cannot vote on the metadata."""
    meta = base.store.groups.get(META_GROUP)
    if meta is None or not meta.configurations:
        return Members(frozenset(), frozenset())
    membership = decode(meta.configurations[-1][1])
    return Members(frozenset(map(node_of, membership.members)), frozenset(map(node_of, membership.voters)))


def _registered_addresses(base: NodeBase) -> dict[int, str]:
    """Read the addresses from the log of `__meta`, which takes longer than the file `peers`. Blocks."""
    storage = base.config.storage
    snapshots = SnapshotStore(base.files, str(storage.snapshot_dir), storage.snapshot_compression)
    try:
        brokers = read_image(base.store.groups[META_GROUP], snapshots).brokers
    except (DamageError, OSError) as error:
        log.warning("the addresses of the other nodes cannot be read (%s); only the seeds are asked for them", error)
        return {}
    return {node: broker.raft_address for node, broker in brokers.items()}


def _names(nodes: set[int]) -> str:
    return ("node " if len(nodes) == 1 else "nodes ") + ", ".join(map(str, sorted(nodes)))
