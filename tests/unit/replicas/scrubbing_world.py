"""A replica whose segments are checked in the background."""

from __future__ import annotations

from broker.replicas.scrubbing import Limits, ProgressFile, Scrubbing
from chronik._base.errors import DamageError
from tests.unit.replicas.compacted import GROUP, Node, filled
from tests.unit.wal.helpers import checkpoint

INTERVAL_MS = 86_400_000
LAG_MS = 30_000


class Disk:
    """Runs jobs at once."""

    def submit_read(self, job, done) -> None:  # type: ignore[no-untyped-def]
        job.run()
        done(None)


class Scrubbed:
    """A replica with 3 sealed segments. Damage that a read finds quarantines it, as in a real group."""

    def __init__(self, node: Node | None = None, rate: int = 1 << 30, in_sync: tuple[int, ...] = (2, 3)) -> None:
        self.node = node or filled(voters=(1, 2, 3))
        checkpoint(self.node.store)
        self.in_sync = in_sync
        self.scrubbing = Scrubbing(
            1,
            self.node.timers,
            lambda: self.node.wall_ms,
            Limits(rate, INTERVAL_MS, LAG_MS),
            lambda group_id: self.in_sync,
            ProgressFile(self.node.fs, "/d", Disk()),  # type: ignore[arg-type]
        )
        read = self.node.group.read

        def quarantining(job, done) -> None:  # type: ignore[no-untyped-def]
            def finished(error: BaseException | None) -> None:
                if isinstance(error, DamageError):
                    self.log.quarantine(str(error))
                done(error)

            read(job, finished)

        self.node.group.read = quarantining  # type: ignore[method-assign]
        self.log = self.node.group.log

    def path(self, at: int) -> str:
        return f"/d/wal/topic/wal_0_{self.log.sealed.segments()[at].number:08d}.log"

    def run(self, ms: int = 60_000) -> None:
        self.scrubbing.run({GROUP: self.node.partition})
        self.node.timers.advance(ms)

    def heal(self) -> None:
        """Let each of the three nodes have its turn."""
        for _ in range(9):
            self.node.wall_ms += LAG_MS
            self.run(0)
