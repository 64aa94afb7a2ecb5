"""CreateTopics, CreatePartitions, Metadata and DescribeTopicPartitions wait briefly for leaders that are about to be known.

New partitions have a leader after about 50 ms. A client that requests metadata earlier would back off for 100–500 ms, and librdkafka's admin client
fails at once. Other brokers learn the leaders one heartbeat later, so Metadata waits too.

It also waits while a leader hands over, which takes about 10 ms. librdkafka keeps a response without a leader, and fails all lookups of that
partition's offsets until its next refresh. A lost leader is returned as missing at once. The wait is bounded, and never makes a request fail.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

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
    """Partitions of `topics` whose leader this broker expects to learn in a moment."""
    leaders = broker.leaders
    groups = (partition.group_id for topic in topics for partition in topic.partitions)
    return [group for group in groups if leaders.leader_of(group)[0] < 0 and leaders.expects_leader(group)]


async def wait_for_news(broker: Broker, groups: Iterable[GroupId], topics: Callable[[], Iterable[TopicImage]]) -> None:
    """Wait for the leaders of `groups`, and of those in `topics()` that begin to change meanwhile; at most NEWS_WAIT_MS_MAX."""
    end_ms = broker.clock.now_ms() + NEWS_WAIT_MS_MAX
    waiting = list(groups)
    while waiting and broker.clock.now_ms() < end_ms:
        await sleep(broker.clock, STEP_MS)
        while waiting and not broker.leaders.expects_leader(waiting[-1]):
            waiting.pop()
        if not waiting:
            waiting = without_news(broker, topics())
    for group in waiting:
        broker.leaders.stop_expecting(group)
