"""CreateTopics, CreatePartitions and Metadata wait briefly for the first leaders of new partitions.

New partitions have a leader after about 50 ms. A client that requests metadata earlier would back off for 100–500 ms, and librdkafka's admin client
fails at once. Other brokers learn the leaders one heartbeat later, so Metadata waits too, but only for partitions whose leader was never known: a
lost leader is returned as missing at once. The wait is bounded, and never makes a request fail.
"""

from __future__ import annotations

from collections.abc import Iterable

from broker.metadata.image import TopicImage
from broker.metadata.operations.controller import sleep
from broker.serving.broker import Broker
from wal.entry import GroupId

WAIT_MS_MAX = 1_000
NEWS_WAIT_MS_MAX = 250
STEP_MS = 10


async def wait_for_leaders(broker: Broker, topics: Iterable[TopicImage], timeout_ms: int) -> None:
    """Wait until all partitions of `topics` have a leader, at most for the request's timeout and WAIT_MS_MAX."""
    end_ms = broker.clock.now_ms() + min(timeout_ms, WAIT_MS_MAX)
    waiting = [partition.group_id for topic in topics for partition in topic.partitions]
    while True:
        waiting = [group for group in waiting if broker.leaders.leader_of(group)[0] < 0]
        if not waiting or broker.clock.now_ms() >= end_ms:
            return
        await sleep(broker.clock, STEP_MS)


def without_news(broker: Broker, topics: Iterable[TopicImage]) -> list[GroupId]:
    """Partitions of `topics` whose leader was never known to this broker."""
    leaders = broker.leaders
    groups = (partition.group_id for topic in topics for partition in topic.partitions)
    return [group for group in groups if leaders.leader_of(group)[0] < 0 and not leaders.had_leader(group)]


async def wait_for_news(broker: Broker, groups: Iterable[GroupId]) -> None:
    """Wait until a leader of each group was known, at most NEWS_WAIT_MS_MAX."""
    end_ms = broker.clock.now_ms() + NEWS_WAIT_MS_MAX
    waiting = list(groups)
    while waiting and broker.clock.now_ms() < end_ms:
        await sleep(broker.clock, STEP_MS)
        while waiting and broker.leaders.had_leader(waiting[-1]):
            waiting.pop()
