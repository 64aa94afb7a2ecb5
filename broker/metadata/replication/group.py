"""The Raft group of `__meta` on this node, and its snapshots.

Makes snapshots and trims the log behind them. The snapshot file is durable before anything is trimmed. Loop thread only.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import NamedTuple, Protocol

from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.replication.membership import own_replica
from broker.metadata.replication.snapshots import ReadSnapshot, SnapshotFiles, WriteSnapshot, newest_usable
from chronik._base.errors import DataDirectoryError, WalError
from raft.api import Disk
from raft.core.core import Role
from raft.core.replica_id import node_of, replica_of
from raft.driver import Driver
from raft.group import RaftGroup
from raft.wire import LeaderNews
from wal.api import AppliedState, GroupLog
from wal.entry import META_GROUP, META_TOPIC, GroupId
from wal.snapshot import SnapshotStore

log = logging.getLogger("chronik_raft")

SNAPSHOT_LOG_BYTES = 64 << 20
"""Make a snapshot after this many bytes of applied entries, however few entries they are."""


class SnapshotLimits(NamedTuple):
    """`entries`: make a snapshot after this many applied entries. `kept`: entries that stay in the log before the snapshot's index."""

    entries: int
    kept: int


class SendSnapshot(Protocol):
    def __call__(self, peer: int, group: GroupId, index: int, term: int, done: Callable[[bool], None]) -> None: ...


class MetaGroup:
    """The node's replica of `__meta`. Implements `raft.group.GroupOwner`.

    `snapshot_index` and `snapshot_size` describe the newest snapshot that our state includes; 0 = none. Invariant: trimmed entries are in a durable
    snapshot file of this node, or in the state kept by the checkpoint.
    """

    def __init__(
        self,
        driver: Driver,
        machine: MetadataMachine,
        leaders: LeaderTable,
        files: SnapshotFiles,
        disk: Disk,
        send_snapshot: SendSnapshot,
        limits: SnapshotLimits,
    ) -> None:
        self._driver = driver
        self._machine = machine
        self._leaders = leaders
        self.files = files
        self._disk = disk
        self._send_snapshot = send_snapshot
        self._limits = limits
        self._making = False
        self._reported: tuple[int, ...] = ()  # (term, *isr) as last published
        self._bytes_at_snapshot = 0

    @property
    def snapshot_index(self) -> int:
        return self.files.newest.index if self.files.newest is not None else 0

    @property
    def snapshot_size(self) -> int:
        return self.files.newest.size_bytes if self.files.newest is not None else 0

    def open(self, group_log: GroupLog, generation: int) -> RaftGroup:
        """Open the group with the state of the checkpoint or of the newest snapshot, whichever is newer. Later entries are applied when they are
        committed.

        `generation`: of this data directory (`node.json`). Configurations in the log may still contain the replica id of a lost disk.
        """
        self._restore(group_log)
        node = self._driver.identity.node
        replica = max(own_replica(group_log, node), replica_of(node, max(generation, 0)))
        group = self._driver.open_group(group_log, self._machine, replica, self)
        group.eager_commit = True
        self._machine.attach(group)
        self._bytes_at_snapshot = self._machine.applied_bytes
        return group

    def _restore(self, group_log: GroupLog) -> None:
        """Load the newest state that the log continues.

        A snapshot ahead of the log was received but not installed. It is removed, so that it does not displace a usable one; the leader sends it
        again.
        """
        store, state = self.files.store, group_log.applied_state
        found = self.files.newest = newest_usable(store, group_log)
        if found is not None and (state is None or state.index < found.index):
            state = group_log.applied_state = AppliedState(found.index, store.read(found))
        if (problem := why_unusable(store, group_log)) and not group_log.quarantined:
            raise DataDirectoryError(
                f"{problem};  restore the files of {store.directory} from a copy, "
                "or remove this broker from the cluster (chronik unregister ID) and start it with an empty data directory"
            )
        if not group_log.quarantined:
            store.discard_above(found.index if found is not None else 0)

    # raft.group.GroupOwner

    def on_leader(self, group: RaftGroup) -> None:
        self._leaders.set(META_GROUP, group.term, group.leader, None)

    def on_snapshot_needed(self, group: RaftGroup, replica: int, index: int, term: int) -> None:
        """Send `replica`, which needs trimmed entries, a snapshot of at least `index`."""
        newest = self.files.newest
        if newest is None or newest.index < index:
            # Only the checkpoint has this state. Make a snapshot file now; the leader asks again.
            self.make_snapshot(group)
            group.core.report_snapshot(replica, False)
            return

        def done(ok: bool) -> None:
            if self._driver.is_open(group):
                group.core.report_snapshot(replica, ok)
                group.touch()

        self._send_snapshot(node_of(replica), group.group_id, newest.index, newest.term, done)

    def on_snapshot_received(self, group: RaftGroup, index: int, term: int, path: str) -> None:
        """Read and check the received file on a disk thread, then install it if it is newer than our state."""
        job = ReadSnapshot(self.files.store, path)
        self._disk.submit_read(job, lambda error: self._received(group, index, job, error))

    def _received(self, group: RaftGroup, index: int, job: ReadSnapshot, error: BaseException | None) -> None:
        if not self._driver.is_open(group):
            return
        found = job.found
        if error is not None or found is None:
            log.error("InstallSnapshot failed: index=%d: %s; the leader sends it again", index, error)
            group.refuse_snapshot(index)
            return
        try:
            replaced = group.install_snapshot(found.index, found.term, found.configuration, found.next_offset, job.data)
        except BaseException as unexpected:  # noqa: BLE001 - the process must stop, and log the cause
            self._driver.fatal(unexpected)
            return
        if replaced and self.snapshot_index < found.index:
            self.files.newest = found
            self._bytes_at_snapshot = self._machine.applied_bytes

    def publish_isr(self, group: RaftGroup, now_ms: int, lag_ms_max: int) -> None:
        """On the leader, report the in-sync voters to all nodes when they changed. Call regularly: replicas can also fall behind by the passing of
        time."""
        if group.core.role != Role.LEADER:
            self._reported = ()
            return
        oldest = max(0, now_ms - lag_ms_max)
        isr = tuple(sorted({status.node for status in group.replicas() if status.voter and status.responds and status.at_end_ms >= oldest}))
        if self._reported != (group.term, *isr):
            self._reported = (group.term, *isr)
            node = self._driver.identity.node
            self._leaders.set(META_GROUP, group.term, node, isr)
            self._driver.post.publish(LeaderNews(META_GROUP, group.term, node, isr))

    def maybe_snapshot(self, group: RaftGroup) -> None:
        """Make a snapshot if enough was applied since the last one."""
        if self._making or group.log.quarantined:
            return
        applied = group.applied_index - self.snapshot_index
        size = self._machine.applied_bytes - self._bytes_at_snapshot
        if applied >= self._limits.entries or size >= SNAPSHOT_LOG_BYTES:
            self.make_snapshot(group)

    def make_snapshot(self, group: RaftGroup) -> bool:
        """Start a snapshot of the applied state. Returns False if one is in progress, if nothing is new, or if the log cannot provide its position
        now."""
        index = group.applied_index
        term, next_offset = group.log.term(index), _next_offset(group.log, index)
        if self._making or index <= self.snapshot_index or term is None or next_offset is None:
            return False
        self._making = True
        self._bytes_at_snapshot = self._machine.applied_bytes
        configuration = max(found for found in group.log.configurations if found[0] <= index)[1]
        log.info("Creating snapshot: index=%d, term=%d", index, term)
        job = WriteSnapshot(self.files.store, self.files.lock, (index, term, next_offset), configuration, self._machine.snapshot())
        self._disk.submit_read(job, lambda error: self._snapshot_made(group, job, index, error))
        return True

    def _snapshot_made(self, group: RaftGroup, job: WriteSnapshot, index: int, error: BaseException | None) -> None:
        self._making = False
        if isinstance(error, (OSError, WalError)) or job.made is None:
            log.error("Snapshot failed: index=%d: %s; the log is kept, and the snapshot will be retried", index, error)
            return
        if self.snapshot_index < index:
            self.files.newest = job.made
        log.info("Snapshot saved: size=%d, index=%d", job.made.size_bytes, index)
        self.trim(group, self._limits.kept)

    def trim(self, group: RaftGroup, kept: int) -> None:
        """Remove the entries that the newest snapshot contains, except the last `kept`: followers that are slightly behind then need no snapshot."""
        keep_from = self.snapshot_index + 1 - kept
        if not self._driver.is_open(group) or keep_from <= group.log.first_index:
            return
        first = group.log.memory_slice(keep_from, 1)
        group.log.truncate_prefix(keep_from, first[0].base_offset if first else 0)
        group.touch()


def why_unusable(store: SnapshotStore, group_log: GroupLog) -> str:
    """Why this log of `__meta` cannot be used, "" if it can."""
    reached = group_log.applied_state.index if group_log.applied_state is not None else 0
    if not group_log.quarantined and reached < group_log.first_index - 1 and (found := newest_usable(store, group_log)) is not None:
        reached = max(reached, found.index)
    if group_log.quarantined or reached >= group_log.first_index - 1:
        return group_log.quarantined
    return (
        f"the log of {META_TOPIC} begins after index {group_log.first_index - 1}, but the snapshot up to there is missing or "
        f"damaged (the newest valid one ends at {reached})"
    )


def _next_offset(group_log: GroupLog, index: int) -> int | None:
    """Return the offset after entry `index`, None if it is not in memory."""
    if index == group_log.last_index:
        return group_log.next_offset
    behind = group_log.memory_slice(index + 1, 1)
    return behind[0].base_offset if behind else None
