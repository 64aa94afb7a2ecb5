"""Runs a `Preparation` without a partition."""

from broker.partition.config import TopicConfig
from broker.partition.context import PartitionContext
from broker.partition.preparing import Preparation
from tests.support.clock import ManualClock


def prepared(records: memoryview, codec: int, max_bytes: int) -> memoryview:
    """`records` as a topic with this codec stores them."""
    context = PartitionContext(ManualClock(0), lambda: 1 << 50, bool, max_decompressed_bytes=max_bytes)
    one = Preparation(records, TopicConfig(compression_codec=codec), "topic-0", context, lambda *_: None)
    one.run()
    assert one.refusal is None
    return one.records
