"""Failing disks under whole nodes, while topics are deleted and moved. Files are damaged on only one node of a run."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from tests.simulation.scheduler import SECOND_US
from tests.support.harm import choose, harm, kind_of
from wal.entry import META_GROUP
from wal.filesystem import FileSystem, read_file
from wal.journal.journal import BlockKind
from wal.journal.recovery import scan_file

if TYPE_CHECKING:
    from tests.simulation.whole.cluster import WholeCluster
    from tests.simulation.whole.process import Process


class DiskFaults:
    """Starts one random fault after the other until `heal`. A full disk and passing errors end when their node starts again."""

    def __init__(self, cluster: WholeCluster) -> None:
        self.cluster = cluster
        self.random = Random(f"{cluster.seed}/disks")
        self.active = True
        self._damaged_checkpoints: set[str] = set()

    def start(self) -> None:
        self.cluster.victim = self.random.choice([0, *self.cluster.nodes])
        self.cluster.scheduler.at(4 * SECOND_US, self._next)

    def _next(self) -> None:
        if not self.active:
            return
        nodes = self.cluster.nodes
        process = self.random.choice([*nodes.values(), *(2 * [nodes[self.cluster.victim]] if self.cluster.victim else [])])
        if process.serving:
            kinds = [self.full, self.no_descriptors, self.read_errors] + 3 * [self.flip_bit, self.damage_while_down] * (
                process.id == self.cluster.victim
            )
            kind = self.random.choice(kinds)
            self.cluster.counts[f"disk_{kind.__name__}"] += 1
            kind(process)
        self.cluster.scheduler.at(self.random.randrange(200_000, 3 * SECOND_US), self._next)

    def full(self, process: Process) -> None:
        faults = process.files.faults
        faults.free_bytes = self.random.choice((0, self.random.randrange(2 * process.settings.reserve_bytes)))
        self.cluster.scheduler.at(self.random.randrange(100_000, 8 * SECOND_US), lambda: setattr(faults, "free_bytes", None))

    def no_descriptors(self, process: Process) -> None:
        process.files.faults.open_errors = self.random.choice((1, 5, 20))

    def read_errors(self, process: Process) -> None:
        process.files.faults.read_errors = self.random.choice((1, 3))

    def flip_bit(self, process: Process) -> None:
        """In a segment of a partition, for a reader, the compaction or the background check to find."""
        paths = [path for path in process.files.paths() if path.startswith("data/wal/") and path.endswith(".log") and "__meta" not in path]
        if paths:
            path = self.random.choice(paths)
            process.files.flip_bit(path, self.random.randrange(max(1, process.files.size(path))))

    def damage_while_down(self, process: Process) -> None:
        """In the journal or a checkpoint, which the next start reads. With two voters of `__meta`, nobody could replace a damaged one."""
        meta = process.groups[META_GROUP]
        if len(meta.core.membership.voters) < 3 or meta.changing_membership:
            return
        flushed = process.store.flushed_number
        process.crash("random")
        process.mend_disk()
        paths = [path for path in process.files.paths() if kind_of(path) in ("journal", "checkpoint")]
        if any(path in self._damaged_checkpoints for path in paths):  # without any checkpoint, a node refuses to start
            paths = [path for path in paths if kind_of(path) == "journal"]
        path = choose(process.files, paths, self.random)[1]
        if kind_of(path) == "checkpoint":
            self._damaged_checkpoints.add(path)
        position, unsealed = unsealed_flush(process.files, path, flushed)
        if harm(process.files, path, self.random, {}) != "cut short" and unsealed:
            file = process.files.open(path, write=True)
            file.pwrite(unsealed, position)  # damage there looks exactly like a flush that the power failure has interrupted
            file.fdatasync()
            file.close()
        self.cluster.scheduler.at(self.random.randrange(10_000, 2 * SECOND_US), process.start)

    def heal(self) -> None:
        self.active = False
        for process in self.cluster.nodes.values():
            process.mend_disk()


def unsealed_flush(files: FileSystem, path: str, flushed: int) -> tuple[int, bytes]:
    """Position and bytes of the last flush in the file, if it has the number `flushed` and no block follows it there."""
    data = read_file(files, path)
    blocks = scan_file(memoryview(data), path, 0, 0) if kind_of(path) == "journal" else []
    if not blocks or blocks[-1].header.number != flushed or blocks[-1].header.kind != BlockKind.FLUSH:
        return 0, b""
    position = blocks[-1].position
    return position, bytes(data[position : position + blocks[-1].header.length])
