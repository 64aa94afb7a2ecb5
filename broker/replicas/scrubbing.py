"""Checks the sealed segments of this node's partitions for damage, one after another, so that it heals before a client reads them.

A round visits all segments in a fixed order, slowly. Damage quarantines the replica, as if a reader had found it; `broker.replicas.repair` then
rebuilds it from the others. A partition never stops because of that: the replica stays in use until a majority works without it, and nodes take
turns, because two of them may find damage at the same time.

`__meta` is not checked: its log is short. Loop thread only; the files are read on a disk thread.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from broker.partition.partition import Partition
from chronik._base.errors import DamageError
from raft.api import Clock, Disk, Group
from wal.api import CheckJob
from wal.entry import Entry, GroupId
from wal.filesystem import FileSystem, read_file, write_durably
from wal.troubles import Trouble

log = logging.getLogger("chronik_cluster")

GROUPS_PER_TURN = 200
PAUSE_MS = 10
RETRY_MS = 1_000
ERROR_PAUSE_MS = 60_000
TRIES = 60
"""A segment that cannot be read for another reason than damage is skipped after this many tries."""
SAVE_INTERVAL_MS = 60_000
UNCHECKED = Trouble("segment_unchecked", "check the disk; the log of that node has the file and the reason", expires_ms=3_600_000)


class Limits(NamedTuple):
    """`interval_ms`: from the start of a round to the start of the next one, unless it takes longer. `bytes_per_second` 0: no checks.

    `lag_ms`: replica.lag.time.max.ms, after which the others see that a quarantined replica is not in sync.
    """

    bytes_per_second: int
    interval_ms: int
    lag_ms: int


class Progress(NamedTuple):
    """`group`, `next_index`: the next entry to check, "" between two rounds. Wall times in ms, -1 never."""

    group: str = ""
    next_index: int = 0
    began_ms: int = -1
    completed_ms: int = -1


class ProgressFile:
    """Keeps the progress over a restart. If the file is lost or unreadable, the round begins again."""

    __slots__ = ("_disk", "_fs", "_path", "_saving", "entries", "progress")

    def __init__(self, fs: FileSystem, directory: str, disk: Disk) -> None:
        self._fs = fs
        self._path = f"{directory}/scrubbing.json"
        self._disk = disk
        self._saving = False
        self.entries: list[Entry] = []
        self.progress = self._load()

    def _load(self) -> Progress:
        try:
            return Progress(**json.loads(read_file(self._fs, self._path)))
        except OSError, ValueError, TypeError:
            return Progress()

    def save(self, progress: Progress) -> None:
        self.progress = progress
        if not self._saving:
            self._saving = True
            self._disk.submit_read(self, self._saved)

    def run(self) -> None:
        write_durably(self._fs, self._path, json.dumps(self.progress._asdict()).encode())

    def _saved(self, error: BaseException | None) -> None:
        self._saving = False
        if error is not None:
            log.debug("%s cannot be written: %s", self._path, error)


class Step:
    """One step of a check. `damage`: what it has found; raised, it would quarantine the replica in any case."""

    __slots__ = ("_job", "damage", "entries")

    def __init__(self, job: CheckJob) -> None:
        self._job = job
        self.damage: DamageError | None = None
        self.entries: list[Entry] = []

    def run(self) -> None:
        try:
            self._job.run()
        except DamageError as error:
            self.damage = error


class Report:
    """A read that finds the damage of an earlier step: it quarantines the replica."""

    __slots__ = ("_damage", "entries")

    def __init__(self, damage: DamageError) -> None:
        self._damage = damage
        self.entries: list[Entry] = []

    def run(self) -> None:
        raise self._damage


class Damaged(NamedTuple):
    """A damaged segment, the first one at or after entry `low_index`."""

    partition: Partition
    low_index: int
    path: str
    error: DamageError


class Scrubbing:
    """One per node. `checked_bytes` and `damaged_segments` count since the start. `waiting`: damage that is not healed yet.

    `_left`: groups of this round that are not complete, the next one last. `_index`: its next entry.
    """

    __slots__ = (
        "_clock",
        "_file",
        "_index",
        "_left",
        "_limits",
        "_next_save_ms",
        "_node",
        "_others_in_sync",
        "_partitions",
        "_running",
        "_tries",
        "_wall_time_ms",
        "checked_bytes",
        "damaged_segments",
        "waiting",
    )

    def __init__(
        self,
        node: int,
        clock: Clock,
        wall_time_ms: Callable[[], int],
        limits: Limits,
        others_in_sync: Callable[[GroupId], Sequence[int]],
        file: ProgressFile,
    ) -> None:
        """`others_in_sync`: the other nodes whose replicas are in sync, as the leader of the partition has published them."""
        self._node = node
        self._clock = clock
        self._wall_time_ms = wall_time_ms
        self._limits = limits
        self._others_in_sync = others_in_sync
        self._file = file
        self._left: list[GroupId] = []
        self._index = 0
        self._tries = 0
        self._next_save_ms = 0
        self._running = False
        self._partitions: Mapping[GroupId, Partition] = {}
        self.waiting: dict[str, Damaged] = {}  # by path
        self.checked_bytes = 0
        self.damaged_segments = 0

    @property
    def completed_ms(self) -> int:
        """Wall time when the last complete round ended, -1 if none has."""
        return self._file.progress.completed_ms

    def run(self, partitions: Mapping[GroupId, Partition]) -> None:
        """Begin a round when it is time. `partitions`: all replicas of this node; the mapping is read until the end of the round."""
        for found in list(self.waiting.values()):
            self._heal(found)
        if self._running or not self._limits.bytes_per_second:
            return
        progress, wall_ms = self._file.progress, self._wall_time_ms()
        if not progress.group:
            if progress.began_ms >= 0 and 0 <= wall_ms - progress.began_ms < self._limits.interval_ms:
                return
            progress = progress._replace(began_ms=wall_ms)
            self._file.progress = progress
        self._running = True
        self._partitions = partitions
        self._left = sorted((group_id for group_id in partitions if group_id.hex() >= progress.group), reverse=True)
        self._index = progress.next_index if self._left and self._left[-1].hex() == progress.group else 0
        self._try(self._next)

    def _try(self, work: Callable[[], None]) -> None:
        """Run one part of the round. After an unexpected error, the round goes on later with the same segment."""
        try:
            work()
        except Exception:
            self._later(ERROR_PAUSE_MS, self._next)
            raise

    def _later(self, delay_ms: int, work: Callable[[], None]) -> None:
        self._clock.call_later(delay_ms, partial(self._try, work))

    def _next(self) -> None:
        """Check the next segment, or end the round."""
        for _ in range(GROUPS_PER_TURN):
            if not self._left:
                self._file.save(Progress("", 0, self._file.progress.began_ms, self._wall_time_ms()))
                self._running = False
                return
            partition = self._partitions.get(self._left[-1])
            job = None if partition is None or partition.group.log.quarantined else partition.group.log.sealed.check_job(self._index)
            if partition is not None and job is not None:
                self._step(partition, job)
                return
            self._left.pop()
            self._index = 0
        self._later(PAUSE_MS, self._next)

    def _step(self, partition: Partition, job: CheckJob) -> None:
        step = Step(job)
        partition.group.read(step, lambda error: self._try(partial(self._stepped, partition, job, step, error)))

    def _stepped(self, partition: Partition, job: CheckJob, step: Step, error: BaseException | None) -> None:
        damage = step.damage
        if isinstance(error, FileNotFoundError) and self._needs(partition, self._index, job.path):
            damage = DamageError(f"{job.path}: position 0: the file is missing")
        elif error is not None:
            self._retry(job, error)
            return
        if damage is None:
            self.checked_bytes += job.step_bytes
        elif job.path not in self.waiting:
            self.damaged_segments += 1
            self.waiting[job.path] = Damaged(partition, self._index, job.path, damage)
            name = f"{partition.topic}-{partition.index}"
            log.error("%s: an old segment is damaged; the replica is rebuilt when the others are in sync: %s", name, damage)
        pause_ms = max(PAUSE_MS, 1000 * job.step_bytes // self._limits.bytes_per_second)
        if damage is None and not job.ended:
            self._later(pause_ms, partial(self._step, partition, job))
            return
        self._advance(job)
        self._later(pause_ms, self._next)

    def _advance(self, job: CheckJob) -> None:
        job.close()
        self._index = job.next_index
        self._tries = 0
        now_ms = self._clock.now_ms()
        if now_ms >= self._next_save_ms:
            self._next_save_ms = now_ms + SAVE_INTERVAL_MS
            self._file.save(self._file.progress._replace(group=self._left[-1].hex(), next_index=self._index))

    def _retry(self, job: CheckJob, error: BaseException) -> None:
        """Begin again with the segment: it was released or replaced meanwhile, or the disk cannot read it now."""
        self._tries += 1
        if self._tries >= TRIES:
            log.error("%s was not checked for damage: %s", job.path, error, extra=UNCHECKED.logged("an old segment cannot be read"))
            self._advance(job)
        job.close()
        self._later(RETRY_MS, self._next)

    def _needs(self, partition: Partition, index: int, path: str) -> bool:
        """Whether the partition still exists, and the segment is still part of its log."""
        found = partition.group.log.sealed.check_job(index) if self._partitions.get(partition.group_id) is partition else None
        return found is not None and found.path == path

    def _heal(self, found: Damaged) -> None:
        """Quarantine the replica if a majority works without it, so that it is rebuilt."""
        group = found.partition.group
        if not group.log.quarantined and self._needs(found.partition, found.low_index, found.path):
            if self.may_quarantine(group):
                group.read(Report(found.error), lambda error: None)
        else:
            del self.waiting[found.path]

    def may_quarantine(self, group: Group) -> bool:
        """Return whether a majority works without this node's replica, and no other node gives up its own now."""
        voters = sorted({replica.node for replica in group.replicas() if replica.voter})
        others = self._others_in_sync(group.log.group_id)
        return self._node not in voters or (len(others) > len(voters) // 2 and self._has_turn(voters))

    def _has_turn(self, voters: Sequence[int]) -> bool:
        """Each node has a third of its turn; in the rest, the isr shrinks if it has quarantined its replica."""
        turn, elapsed_ms = divmod(self._wall_time_ms(), 3 * self._limits.lag_ms)
        return elapsed_ms < self._limits.lag_ms and voters[turn % len(voters)] == self._node
