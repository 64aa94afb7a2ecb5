"""The services, caches and memory limits that all queues of one node share."""

from __future__ import annotations

import logging
from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping

from broker.io.ages import Ages
from broker.io.timer_wheel import TimerWheel
from broker.memory import MemoryBudget
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_6, RELEASE_0_8, is_finalized
from broker.partition.context import PartitionContext
from broker.partition.partition import Partition
from broker.settings.groups import GroupSettings
from broker.shares.base.large_reads import LargeReads
from broker.shares.base.problems import GroupProblems
from broker.shares.base.reasons import REASONS_BYTES, TRACEBACKS_BYTES, ReasonCache
from broker.shares.base.settings import ShareSettings
from broker.shares.base.topics import index_holds, is_index
from wal.entry import GroupId
from wal.troubles import Trouble, Troubles

log = logging.getLogger("chronik_cluster")

CACHED_GROUPS_MAX = 2_000
WARN_EVERY_MS = 60_000
BLOCKED = Trouble("queue_blocked", "see docs/operations/queues.md", after_ms=10_000, expires_ms=15_000)
LOST = Trouble("queue_records_lost", "set share.retention.hold.enable=true for the group, or keep records for longer", expires_ms=600_000)
DISPLACED = Trouble(
    LOST.code, "set share.retention.hold.enable=true for groups that must keep their jobs, and delete unused ones", expires_ms=600_000
)
EXPIRED = Trouble(
    "queue_locks_expire",
    "raise share.record.lock.duration.ms for the group, lower max.poll.records, or renew the locks",
    after_ms=1_000,
    expires_ms=300_000,
)
KEY_LIMIT = Trouble("queue_key_limit", "chronik group describe shows the key; see why its jobs are slow, or use finer keys", expires_ms=15_000)
UNORDERED = Trouble("queue_keys_unreadable", "send smaller batches", expires_ms=600_000)
UNREADABLE = Trouble("queue_time_unreadable", "write milliseconds since 1970, or ISO 8601 with a time zone", expires_ms=600_000)
EMPTIED = Trouble("dead_letter_without_value", "raise max.message.bytes of the dead-letter topic", expires_ms=600_000)
OF_APPLICATIONS = frozenset((EXPIRED, KEY_LIMIT, UNORDERED, UNREADABLE, EMPTIED))
"""An application causes these troubles, so they are shown with its group and leave the node healthy."""


class ShareContext:
    """Gives the queues of a node their clocks, settings and memory, and takes their warnings."""

    def __init__(
        self,
        node: PartitionContext,
        image: Callable[[], MetadataImage],
        settings: Mapping[str, object],
        budget: MemoryBudget,
        troubles: Troubles | None = None,
        ages: Callable[[], Ages] | None = None,
    ) -> None:
        self.troubles = troubles or Troubles()
        self.problems = GroupProblems()
        self.node = node
        self.clock = node.clock
        self.wall_time_ms = node.wall_time_ms
        self.ages = ages or (lambda: Ages(node.wall_time_ms()))
        self.image = image
        self.broker_settings = settings
        self.budget = budget
        self.windows = budget.account("share groups")
        self.cached: OrderedDict[Callable[[], None], None] = OrderedDict()
        """This holds the function that drops the windows of each queue that is not reading. The queue that has read last comes last."""
        self.large_reads = LargeReads(node.clock)
        self.reasons = ReasonCache(budget.part(REASONS_BYTES))
        """These are the reasons of dying jobs, for their dead letters."""
        self.tracebacks = ReasonCache(budget.part(TRACEBACKS_BYTES))
        """These are the reasons of jobs that will be tried again."""
        self.wheel = TimerWheel(node.clock)
        self.counts: Counter[str] = Counter()
        """The metrics count records here, by what has happened to them."""
        self.shut_out: dict[GroupId, set[str]] = {}
        """These groups have found no place in a partition since `GroupExpiry` has last looked."""
        self._losses: dict[tuple[str, GroupId], str] = {}
        """Health shows the losses of these queues, under this subject."""
        self.key_queues_bytes = 0
        """The key queues of all queues take this much memory."""
        self.crowded = self.overfull = False
        """The node is `crowded` when the state of its queues has reached the limit, and `overfull` at a quarter above it."""
        self.indexes_are_full = False
        """Open dead letters take half of that limit."""
        self._parsed: dict[str, ShareSettings] = {}
        self._parsed_from: MetadataImage | None = None
        self._warn_at_ms: dict[str, int] = {}
        self._refused_ms: dict[str, int] = {}

    def settings(self, group: str) -> ShareSettings:
        image = self.image()
        if image is not self._parsed_from or len(self._parsed) > CACHED_GROUPS_MAX:
            self._parsed, self._parsed_from = {}, image
        if group not in self._parsed:
            own = GroupSettings(image.group_configs.get(group), self.broker_settings)
            self._parsed[group] = ShareSettings.of(own, is_finalized(image, RELEASE_0_6), is_finalized(image, RELEASE_0_8))
            if is_index(group):
                self._parsed[group] = self._parsed[group]._replace(holds_retention=index_holds(group, image), stores_endings=True)
        return self._parsed[group]

    def note_refused_session(self, group: str) -> None:
        if len(self._refused_ms) > CACHED_GROUPS_MAX:
            self._refused_ms = {}
        self._refused_ms[group] = self.clock.now_ms()

    def refuses_sessions(self, group: str) -> bool:
        """Return whether a member of the group has lately met the node's limit of sessions."""
        return group in self._refused_ms and self.clock.now_ms() - self._refused_ms[group] < BLOCKED.expires_ms

    def report(self, kind: Trouble, text: str, subject: str, *arguments: object, count: int = 1, topic_id: bytes = b"") -> None:
        """Log a warning, and show it in health or with its group. `subject` is the first argument of `text`.

        The kinds `OF_APPLICATIONS` need the `topic_id` of the topic that `text` names. They are shown only while it exists.
        """
        reason = text % (subject, *arguments)
        self.troubles.report(kind, reason, subject, count)
        if kind in OF_APPLICATIONS:
            self.troubles.clear(kind, subject)  # the metric has counted it
            self.problems.report(subject, kind, topic_id, reason, self.clock.now_ms())
        self.warn(text, subject, *arguments)

    def report_loss(self, group: str, partition: Partition, reason: str, count: int) -> None:
        """Show in health that retention has deleted jobs, until that is long ago or the queue is deleted."""
        subject = self._losses[group, partition.group_id] = f"{partition.topic} {group}"
        self.troubles.report(LOST, reason, subject, count)

    def forget_deleted_queues(self, partitions: Mapping[GroupId, Partition]) -> None:
        for group, partition_id in list(self._losses):
            partition = partitions.get(partition_id)
            if partition is None or group not in partition.shares.groups:
                self.troubles.clear(LOST, self._losses.pop((group, partition_id)))

    def warn(self, text: str, *arguments: object) -> None:
        """Log each kind of warning at most once a minute."""
        if self.clock.now_ms() >= self._warn_at_ms.get(text, 0):
            self._warn_at_ms[text] = self.clock.now_ms() + WARN_EVERY_MS
            log.warning(text, *arguments)
