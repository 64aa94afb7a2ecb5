"""Schedules the collection and the checks of the backups on the controller. They run beside the rounds, and hold up none."""

from __future__ import annotations

from collections.abc import Callable, Set

from broker.backup.archive import BackupError, Manifest
from broker.backup.checking import Checker
from broker.backup.collecting import Collector
from broker.backup.keeping import CLOCK_AHEAD_MS_MAX, check_clock, collection_pause_ms
from broker.backup.rounds import Rounds
from broker.io.ages import UNKNOWN
from broker.io.cluster_time import VALID_MS
from broker.io.tasks import OneAtATime
from broker.node.parts.base import NodeBase
from broker.node.parts.remote import Remote
from broker.remote.bucket import BucketError
from broker.remote.spans import Span
from wal.troubles import UNTIL_CLEARED, Trouble

NOT_COLLECTED = Trouble("backup_not_collected", "run chronik config check; the bucket grows meanwhile", 30_000, UNTIL_CLEARED)


class BackupCare:
    """One per leadership of `__meta`. Each job that fails is tried again after `probe_ms`."""

    def __init__(self, base: NodeBase, remote: Remote, rounds: Rounds, in_use: Callable[[], Set[int]]) -> None:
        store = remote.backup_store
        self._base = base
        self._requests = remote.cache.requests
        self._limits = store.limits.backup
        self.rounds = rounds
        self.checker = Checker(store, self._download, rounds, self._name_of)
        self._collector = Collector(store, self._download, in_use)
        self._jobs = OneAtATime(base.tasks.spawn)
        self._stopped = False
        self._collected = 0  # the number of the newest backup at the last collection
        self._checked_history = ""
        self._collect_ms = 0
        self._check_ms = 0
        self._probe_ms = base.clock.now_ms() + self._limits.probe_ms
        self._clocks_due_ms = base.clock.now_ms() + VALID_MS
        """The other nodes have told their time by then."""
        self._failures: dict[str, str] = {}

    @property
    def check_failure(self) -> str:
        """Why it is unknown whether the backup is whole, or ""."""
        return next((f"the backup cannot be checked: {reason}" for reason in self._failures.values()), "")

    def run(self, now_ms: int) -> None:
        """Called about twice a second, while this node leads with a lease."""
        try:
            last = self.rounds.own_last()
        except BackupError:
            return  # the lease has ended just now
        if last is None or last.keep_ms != self._base.remote.backup_keep_ms:
            return  # all backups stay until one was made with this cluster's history and setting
        awaits_clocks = now_ms < self._clocks_due_ms and self._base.time.passed_ms() == UNKNOWN
        is_due = last.number != self._collected and now_ms >= self._collect_ms
        doubts_clocks = self._base.time.doubted_ms() > CLOCK_AHEAD_MS_MAX
        if is_due and not awaits_clocks and not doubts_clocks:
            self._jobs.maybe_start(lambda: self._collect(last), key="collect")
        if last.history != self._checked_history:  # the prefix may have been emptied
            self._checked_history = last.history
            self._check_ms = 0
        if now_ms >= self._check_ms and self._jobs.maybe_start(self._check, key="check"):
            self._check_ms = now_ms + self._limits.check_ms
        if now_ms >= self._probe_ms and self._jobs.maybe_start(self._probe, key="probe"):
            self._probe_ms = now_ms + self._limits.probe_ms

    def stop(self) -> None:
        """Jobs that are running end at their next download."""
        self._stopped = True
        self._base.troubles.clear(NOT_COLLECTED)

    async def _collect(self, last: Manifest) -> None:
        try:
            ages = self._base.time.ages()
            check_clock(ages.dated_ms(last.time_ms), ages.passed_ms)
            await self._collector.collect(last, ages)
        except (BackupError, BucketError) as error:
            self._collect_ms = self._base.clock.now_ms() + self._limits.probe_ms
            if not self._stopped:
                self._base.troubles.report(NOT_COLLECTED, f"older backups are not deleted: {error}")
        else:
            self._collected = last.number
            self._collect_ms = self._base.clock.now_ms() + collection_pause_ms(last.keep_ms, self._limits)
            self._base.troubles.clear(NOT_COLLECTED)

    async def _check(self) -> None:
        try:
            await self.checker.check()
        except BucketError as error:
            self._check_ms = min(self._check_ms, self._base.clock.now_ms() + self._limits.probe_ms)
            self._failures["check"] = str(error)
        else:
            self._failures.clear()

    async def _probe(self) -> None:
        try:
            if await self.checker.probe():
                self._check_ms = 0
        except BucketError as error:
            self._failures["probe"] = str(error)
        else:
            self._failures.pop("probe", None)

    async def _download(self, span: Span) -> bytes:
        if self._stopped:
            raise BucketError("this node is no longer the controller")
        return await self._requests.download(span)

    def _name_of(self, group: bytes) -> str:
        topic = self._base.image().topics_by_id.get(group[:16])
        names = [f"{topic.name}-{one.partition}" for one in topic.partitions if one.group_id == group] if topic is not None else []
        return names[0] if names else "a deleted topic"
