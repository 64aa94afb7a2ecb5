"""Parses the settings of one share group that partitions use."""

from __future__ import annotations

from typing import NamedTuple

from broker.partition.partition import Partition
from broker.settings.groups import GroupSettings
from broker.settings.share_groups import RETENTION_HOLD
from broker.shares.base.limits import GroupLimits
from chronik._jobs.settings import ALL_TOPICS, KEEPS_FAILED, PAUSED_TOPICS


class ShareSettings(NamedTuple):
    """The settings of one share group, parsed once for each version of the metadata."""

    lock_ms: int
    locks_max: int
    deliveries_max: int
    renewable: bool
    read_committed: bool
    offset_reset: str
    backoff_ms: int
    backoff_ms_max: int
    dead_letter_topic: str
    copies_records: bool
    holds_retention: bool
    limits: GroupLimits
    stores_endings: bool
    """The upgrade to 0.6.0 is finalized, so a run may store how its last delivery has ended."""
    paused_topics: frozenset[str]
    keeps_failed: bool
    """A job that is accepted with a failure becomes a dead letter."""
    takes_starts: bool = True
    """The upgrade to 0.8.0 is finalized and locks can be renewed, so a member may give `Verdict.START`."""

    @staticmethod
    def of(group: GroupSettings, stores_endings: bool = True, stores_starts: bool = True) -> ShareSettings:
        return ShareSettings(
            lock_ms=group.number("share.record.lock.duration.ms"),
            locks_max=group.number("share.partition.max.record.locks"),
            deliveries_max=group.number("share.delivery.count.limit"),
            renewable=group.flag("share.renew.acknowledge.enable"),
            read_committed=group.text("share.isolation.level") == "read_committed",
            offset_reset=group.text("share.auto.offset.reset"),
            backoff_ms=group.number("share.redelivery.backoff.ms"),
            backoff_ms_max=group.number("share.redelivery.backoff.max.ms"),
            dead_letter_topic=group.text("errors.deadletterqueue.topic.name"),
            copies_records=group.flag("errors.deadletterqueue.copy.record.enable"),
            holds_retention=group.flag(RETENTION_HOLD),
            limits=GroupLimits(group),
            stores_endings=stores_endings,
            paused_topics=frozenset(group.text(PAUSED_TOPICS).split(",")),
            keeps_failed=group.flag(KEEPS_FAILED),
            takes_starts=stores_starts and group.flag("share.renew.acknowledge.enable"),
        )

    def pauses(self, topic: str) -> bool:
        return topic in self.paused_topics or ALL_TOPICS in self.paused_topics

    def readable_end(self, partition: Partition) -> int:
        """Return the offset below which the group may get records."""
        return partition.last_stable_offset if self.read_committed else partition.high_watermark

    def delay_ms(self, deliveries: int) -> int:
        """Return the backoff after so many failed deliveries. It doubles with each."""
        return min(self.backoff_ms << (deliveries - 1), max(self.backoff_ms, self.backoff_ms_max))

    def portion(self, asked: int, deliveries: int) -> int:
        """Return the largest response that may hold a job with so many failures. Ever smaller responses single out the bad job."""
        return 1 if deliveries + 1 >= self.deliveries_max else max(asked >> 2 * deliveries, 1)
