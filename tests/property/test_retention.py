"""Retention of one replica on the simulated disk, on random histories with crashes, against what was written."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from broker.io.ages import Ages
from broker.partition.config import TopicConfig
from broker.replicas.retention import ROUND_MS, Retention
from chronik._kafka.records.reader import read_batches
from tests.support.examples import examples
from tests.unit.replicas.compacted import GROUP, Node
from tests.unit.wal.helpers import settle

HOUR = 3_600_000
UNLIMITED = -1
VALUE = b"v" * 200

step = st.one_of(
    st.tuples(st.just("produce"), st.integers(1, 8)),
    st.tuples(st.just("wait"), st.sampled_from((HOUR // 2, 2 * HOUR))),
    st.tuples(st.just("crash"), st.integers(0, 9)),
    st.tuples(st.just("delete"), st.integers(0, 10)),
)


class History:
    """`written`: time of each record, by offset."""

    def __init__(self, config: TopicConfig) -> None:
        self.config = config
        self.written: list[int] = []
        self.node = Node()
        self.now_ms = self.node.wall_ms
        self.open(self.node)

    def open(self, node: Node) -> None:
        self.node = node
        node.wall_ms = self.now_ms
        node.partition.configure(self.config)
        self.retention = Retention(1, lambda: Ages(self.now_ms))

    def run(self, kind: str, amount: int) -> None:
        node, partition = self.node, self.node.partition
        if kind == "produce":
            node.produce(*((b"%d" % (len(self.written) + number), VALUE) for number in range(amount)))
            self.written += [self.now_ms] * amount
        elif kind == "wait":
            self.now_ms += amount
            node.wall_ms = self.now_ms
        elif kind == "delete" and partition.log_start_offset < partition.high_watermark:
            offset = partition.log_start_offset + (partition.high_watermark - partition.log_start_offset) * amount // 10
            partition.advance_log_start(offset, lambda *_: None)
            if node.group.dirty:
                self.propose()
        elif kind == "crash":
            start = partition.log_start_offset
            node.fs.crash(Random(amount), "none")
            self.open(Node(node.fs))
            assert self.node.partition.log_start_offset == start

    def propose(self) -> None:
        self.node.group.dirty = False
        self.node.add_pending()

    def check(self) -> None:
        """Let retention work, then look at what is left."""
        before = self.node.partition.log_start_offset
        for _ in range(3):
            self.now_ms += ROUND_MS
            self.node.wall_ms = self.now_ms
            self.node.group.dirty = False
            self.retention.run(self.now_ms, {GROUP: self.node.partition})
            if self.node.group.dirty:
                self.propose()
            settle(self.node.store)
        partition = self.node.partition
        start, end = partition.log_start_offset, partition.high_watermark
        assert end == len(self.written) and before <= start <= end
        if start > before and self.config.retention_bytes == UNLIMITED:
            assert self.now_ms - self.written[start - 1] > self.config.retention_ms
        if end and self.now_ms - self.written[-1] > self.config.retention_ms + 3 * ROUND_MS:
            assert start == end, "everything is too old"
            assert len(partition.segments()) == 1, "its space is given back"
        found: list[bytes | None] = []
        while start + len(found) < end:
            offset = start + len(found)
            result = self.node.read(offset)
            assert result.size and result.log_start_offset == start
            found += [record.key for record in read_batches(b"".join(result.chunks)) if record.offset >= offset]
        assert found == [b"%d" % number for number in range(start, end)]


@pytest.mark.parametrize(("retention_bytes", "retention_ms"), [(UNLIMITED, HOUR), (UNLIMITED, 1), (30_000, HOUR)])
@settings(max_examples=examples(80))
@given(steps=st.lists(step, min_size=4, max_size=20))
def test_retention_keeps_what_it_must_and_survives_crashes(retention_bytes: int, retention_ms: int, steps: list[tuple[str, int]]) -> None:
    history = History(TopicConfig(segment_bytes=1_500, retention_bytes=retention_bytes, retention_ms=retention_ms))
    for kind, amount in steps:
        history.run(kind, amount)
        history.check()
