"""Chooses the records from which the columns of a topic are inferred. Their number does not grow with the topic."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from chronik._sql.link import Link
from chronik._sql.reading import Spans, read
from chronik._sql.records import Records
from chronik._sql.source import Topic
from chronik._sql.window import SAMPLE_RECORDS

SAMPLED_PARTITIONS_MAX = 16


def sample(link: Link, topic: Topic, spans: Spans, count: int | None) -> Iterator[Records]:
    """Yield about `count` records: the first of `spans`, and the last of the topic. So an empty window has columns, too. None: all of `spans`."""
    whole = {one.partition: range(one.log_start_offset, one.last_stable_offset) for one in topic.ranges}
    whole = {partition: span for partition, span in whole.items() if span}
    if count is None and any(spans.values()):
        yield from read(link, topic, spans, counted=True)
        return
    count = count or SAMPLE_RECORDS
    if sum(map(len, whole.values())) <= count:
        yield from read(link, topic, whole)
        return
    heads = _spread({partition: span for partition, span in spans.items() if span})
    share = count // 2 // max(1, len(heads)) + 1
    seen = {}
    for partition, span in heads.items():
        yield from _first(link, topic, partition, span, share)
        seen[partition] = span[:share]
    tails = _spread(whole)
    share = count // 2 // len(tails) + 1
    rest = {partition: span[-share:] for partition, span in tails.items() if not _contains(seen.get(partition, range(0)), span[-share:])}
    yield from read(link, topic, rest)


def _spread(spans: Spans) -> Spans:
    """Some partitions, at even distances."""
    step = -(-len(spans) // SAMPLED_PARTITIONS_MAX)
    return dict(list(spans.items())[:: step or 1])


def _first(link: Link, topic: Topic, partition: int, span: range, count: int) -> Iterator[Records]:
    """The records of the first `count` offsets. If compaction or aborts have left none there, the first chunk after them."""
    is_empty = True
    for chunk in read(link, topic, {partition: span[:count]}):
        is_empty = False
        yield chunk
    if is_empty:
        yield from islice(read(link, topic, {partition: span[count:]}), 1)


def _contains(outer: range, inner: range) -> bool:
    return inner[0] in outer and inner[-1] in outer
