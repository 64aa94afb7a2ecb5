"""Runs the continuous backup on a node, and reports when it is behind."""

from __future__ import annotations

import logging
from functools import cache, partial

from crc32c import crc32c

from broker.backup.archive import Archive, BackupError
from broker.backup.rounds import Rounds
from broker.backup.source import Source
from broker.metadata.levels import RELEASE_0_3, is_finalized
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from broker.remote.bucket import BucketError, open_bucket
from broker.remote.threads import on_thread
from broker.replicas.group_views import alive_nodes
from wal.troubles import UNTIL_CLEARED, Trouble

log = logging.getLogger("chronik_cluster")

METHOD_BACKUP = "backup.step"
BEHIND = Trouble("backup_behind", "check the bucket and [remote] on all nodes (docs/operations/backup.md)", expires_ms=UNTIL_CLEARED)
RETRY_MS = 5_000
GRACE_MS = 10_000


class Backups:
    def __init__(self, base: NodeBase, member: Member) -> None:
        remote = base.config.remote
        self._base = base
        self._member = member
        self._interval_ms = remote.backup_interval_ms
        self._bucket = cache(partial(open_bucket, remote))
        self._place = crc32c(remote.url.encode())
        self._source = Source(member.replicas.by_id, self._bucket, self._place)
        self._rounds: Rounds | None = None
        self._busy = False
        self._next_ms = 0
        self._saved_ms = base.clock.now_ms()  # or the beginning of this node's leadership
        self._failure = ""
        base.links.serve(METHOD_BACKUP, self._source.answer)

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        base = self._base
        if not base.machine.serving:
            self._saved_ms, self._rounds, self._failure = now_ms, None, ""
        elif not self._busy and now_ms >= self._next_ms and self._member.meta_group.lease_valid():
            self._busy, self._next_ms = True, now_ms + self._interval_ms
            base.tasks.spawn(self._save(now_ms))
        if now_ms - self._saved_ms > 2 * self._interval_ms + GRACE_MS:
            base.troubles.report(BEHIND, f"no backup for {(now_ms - self._saved_ms) // 1000} s: {self._failure or 'the upload is still running'}")
        else:
            base.troubles.clear(BEHIND, "")

    async def _call(self, broker: int, payload: bytes, timeout_ms: int) -> bytes:
        if broker == self._base.node_id:
            return await self._source.answer(broker, payload)
        return await self._base.links.call(broker, METHOD_BACKUP, payload, timeout_ms)

    async def _save(self, now_ms: int) -> None:
        base = self._base
        try:
            if not is_finalized(base.image(), RELEASE_0_3):
                raise BackupError("backups begin after kraft-ctl upgrade finalize")
            self._rounds = self._rounds or Rounds(Archive(await on_thread(self._bucket)), self._call, self._place)
            await self._rounds.run(base.image(), sorted({base.node_id, *alive_nodes(self._member.driver)}), base.wall_time_ms())
            self._saved_ms, self._failure = now_ms, ""
        except (BackupError, BucketError, OSError) as error:
            if str(error) != self._failure:
                log.warning("The backup has failed and is tried again: %s", error)
            if not self._failure:
                self._next_ms = min(self._next_ms, base.clock.now_ms() + RETRY_MS)
            self._failure = str(error)
            if self._rounds is not None:
                self._rounds.forget()
        finally:
            self._busy = False
