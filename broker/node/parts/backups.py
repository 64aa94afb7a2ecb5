"""Runs the continuous backup on a node, and reports when it is behind."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial

import msgspec

from broker.backup.archive import BackupError, NodeSettings
from broker.backup.node_settings import note_settings
from broker.backup.rounds import RoundContext, Rounds
from broker.backup.source import Source
from broker.coordinator.transactions.service import TransactionService
from broker.io.tasks import OneAtATime
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_3, is_finalized
from broker.metrics import Family, counter, gauge
from broker.node.parts.base import NodeBase
from broker.node.parts.remote import Remote
from broker.partition.partition import Partition
from broker.remote.bucket import BucketError
from wal.entry import GroupId
from wal.troubles import UNTIL_CLEARED, Trouble

log = logging.getLogger("chronik_cluster")

METHOD_BACKUP, METHOD_VERIFY = "backup.step", "backup.verify"
BEHIND = Trouble("backup_behind", "mend the cause; check [remote] on all nodes (docs/operations/backup.md)", expires_ms=UNTIL_CLEARED)
NOT_COLLECTED = Trouble("backup_not_collected", "run chronik-server config check; the bucket grows meanwhile", 30_000, UNTIL_CLEARED)
RETRY_MS = 5_000
GRACE_MS = 10_000


class Backups:
    """`controls`: this node leads `__meta` with a lease. `_since_ms`: when its leadership began."""

    def __init__(
        self,
        base: NodeBase,
        partitions: Mapping[GroupId, Partition],
        transactions: TransactionService,
        remote: Remote,
        controls: Callable[[], bool],
        alive: Callable[[], Collection[int]],
    ) -> None:
        self._base, self._controls = base, controls
        self._interval_ms = base.config.remote.backup_interval_ms
        self._source = Source(partitions, transactions, remote.saving_store, remote.pins, base.clock, base.random_id)
        store = remote.backup_store
        self._context = RoundContext(
            store, self._image, lambda: {base.node_id, *alive()}, self._call, base.wall_time_ms, base.random_id, self._node_settings
        )
        self._rounds: Rounds | None = None
        self._saving = OneAtATime(base.tasks.spawn)
        self._term = self._next_ms = self._since_ms = self._failures = 0
        self._failure = self._behind = ""
        base.links.serve(METHOD_BACKUP, self._source.answer)
        base.links.serve(METHOD_VERIFY, self.verify)

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        base = self._base
        if not base.machine.serving:
            self._rounds = None
            base.troubles.clear(BEHIND)
            base.troubles.clear(NOT_COLLECTED)
            return
        if self._rounds is None or self._term != base.machine.term:
            self._rounds, self._term, self._since_ms, self._next_ms, self._failure = Rounds(self._context), base.machine.term, now_ms, 0, ""
        if now_ms >= self._next_ms and self._controls() and self._saving.maybe_start(partial(self._save, self._rounds)):
            self._next_ms = now_ms + self._interval_ms
        age_ms = self._age_ms(self._rounds)
        if (stale := self._rounds.stale) and not self._failure:
            more = f" and {len(stale) - 1} more partitions" if len(stale) > 1 else ""
            self._behind = f"the backup goes on without {stale[0]}{more}, for which no leader answers; a restore may tear transactions there"
        elif age_ms > 2 * self._interval_ms + GRACE_MS and now_ms > self._since_ms + GRACE_MS:
            reason = self._rounds.obstacle or self._failure or "the upload is still running"
            self._behind = f"no backup for {age_ms // 1000} s: {reason}"
        elif self._rounds.unusable:
            self._behind = f"{min(self._rounds.unusable)} is missing or damaged, so no restore is whole until the next backup"
        else:
            self._behind = ""
        if self._behind:
            base.troubles.report(BEHIND, self._behind)
        else:
            base.troubles.clear(BEHIND)

    def _age_ms(self, rounds: Rounds) -> int:
        """Without a known backup, the age counts from the election."""
        base = self._base
        return max(0, base.wall_time_ms() - rounds.complete_ms) if rounds.complete_ms else base.clock.now_ms() - self._since_ms

    def status(self) -> dict[str, object] | None:
        """None unless this node is the controller."""
        if (rounds := self._rounds) is None:
            return None
        age_ms = self._age_ms(rounds) if rounds.complete_ms else None
        return {"interval_ms": self._interval_ms, "age_ms": age_ms, "size_bytes": rounds.size_bytes, "problem": self._behind or self._failure}

    async def verify(self, _sender: int, after: bytes) -> bytes:
        """Answers None unless this node is the controller."""
        if self._rounds is None:
            return msgspec.msgpack.encode(None)
        found = await self._rounds.verify(after.decode())
        return msgspec.msgpack.encode({"next": found.next, "size_bytes": found.size_bytes, "errors": found.errors})

    def families(self) -> Iterator[Family]:
        yield counter("chronik_backup_written_bytes_total", "Bytes of partitions written to the backup.", self._source.written_bytes)
        yield counter("chronik_backup_failures_total", "Attempts to make a backup that have failed.", self._failures)
        if (rounds := self._rounds) is not None:
            text = "Time since the backup was complete (reported by the controller)."
            yield gauge("chronik_backup_age_seconds", text, self._age_ms(rounds) / 1000)
            yield gauge("chronik_backup_bytes", "Bytes that a restore downloads (reported by the controller).", rounds.size_bytes)

    def _image(self) -> MetadataImage:
        if not self._controls():
            raise BackupError("this node is no longer the controller")
        return self._base.image()

    def _node_settings(self, image: MetadataImage) -> NodeSettings:
        return note_settings(self._base.config, image.broker_configs)

    async def _call(self, broker: int, payload: bytes, timeout_ms: int) -> bytes:
        if broker == self._base.node_id:
            return await self._source.answer(broker, payload)
        return await self._base.links.call(broker, METHOD_BACKUP, payload, timeout_ms)

    async def _save(self, rounds: Rounds) -> None:
        base = self._base
        try:
            if not is_finalized(base.image(), RELEASE_0_3):
                raise BackupError("backups begin after kraft-ctl upgrade finalize")
            await rounds.run()
            self._failure = ""
            await self._collect(rounds)
        except (BackupError, BucketError) as error:
            if str(error) != self._failure:
                log.warning("The backup has failed and is tried again: %s", error)
            self._next_ms = min(self._next_ms, base.clock.now_ms() + (RETRY_MS if not self._failure else 12 * RETRY_MS))
            self._failure = str(error)
            self._failures += 1

    async def _collect(self, rounds: Rounds) -> None:
        try:
            await rounds.collect()
            self._base.troubles.clear(NOT_COLLECTED)
        except BucketError as error:
            self._base.troubles.report(NOT_COLLECTED, f"older backups are not deleted: {error}")
