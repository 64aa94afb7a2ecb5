"""Preparation of records before the append: null keys in compacted topics, and the order of work on a thread."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from broker.partition import preparing
from broker.partition.config import TopicConfig
from broker.partition.context import PartitionContext
from broker.partition.preparing import Preparer
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records import expansion
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.support.clock import ManualClock
from tests.unit.partition.fakes import Replica, batch

NOW = 1_700_000_000_000


def keyed(*keys: bytes | None, codec: int = 0, size: int = 10) -> bytearray:
    return build_batch([Record(0, NOW, key, b"v" * size) for key in keys], codec)


@pytest.fixture
def compacted() -> Replica:
    replica = Replica(TopicConfig(compacted=True))
    replica.lead()
    return replica


@pytest.mark.parametrize("codec", range(5))
def test_compacted_topic_reports_null_keys(compacted: Replica, codec: int) -> None:
    answer = compacted.produce(keyed(b"a", None, b"", None, codec=codec) + keyed(b"b", None, codec=codec))
    assert answer.error is ErrorCode.INVALID_RECORD
    assert [one.place for one in answer.problems] == [1, 3, 5]
    assert answer.problems[0].message == "Compacted topic cannot accept message without key in topic partition topic-0"
    assert compacted.partition.log_end_offset == 0, "nothing of the request is appended"
    assert compacted.produce(keyed(b"a", b"", b"long" * 100, codec=codec)).error is ErrorCode.NONE


def test_other_topics_accept_null_keys() -> None:
    replica = Replica()
    replica.lead()
    assert replica.produce(keyed(None)).error is ErrorCode.NONE


def test_compacted_topic_checks_the_record_count(compacted: Replica) -> None:
    from chronik._kafka.records.batch import HEADER
    from chronik._kafka.records.builder import seal

    for codec in (0, 1):
        wrong = keyed(b"a", b"b", b"c", codec=codec)
        fields = list(HEADER.unpack_from(wrong))
        fields[6], fields[12] = 1, 2
        HEADER.pack_into(wrong, 0, *fields)
        seal(wrong)
        assert compacted.produce(wrong).error is ErrorCode.INVALID_RECORD


def test_number_of_reported_records_is_limited(compacted: Replica) -> None:
    assert len(compacted.produce(keyed(*[None] * 1500)).problems) == preparing.PROBLEMS_MAX


def test_decompressed_size_is_limited_per_request(compacted: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(preparing, "DECOMPRESSED_BYTES_MAX", 15_000)
    one = keyed(b"k", codec=4, size=10_000)
    assert compacted.produce(one).error is ErrorCode.NONE
    assert compacted.produce(one + one).error is ErrorCode.MESSAGE_TOO_LARGE
    compacted.partition.configure(TopicConfig(compression_codec=1))
    assert compacted.produce(one + one).error is ErrorCode.MESSAGE_TOO_LARGE


class Aside:
    """A thread that runs jobs when the test calls `work`."""

    def __init__(self) -> None:
        self.jobs: list[tuple[Any, Callable[[BaseException | None], None]]] = []

    def take(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        self.jobs.append((job, done))

    def work(self, error: BaseException | None = None) -> None:
        job, done = self.jobs.pop(0)
        if error is None:
            job.run()
        done(error)


@pytest.fixture
def aside() -> Aside:
    return Aside()


def with_thread(aside: Aside, config: TopicConfig, **more: Any) -> Replica:
    replica = Replica(config)
    appender = replica.partition._appender
    context: PartitionContext = replica.partition._context._replace(run_on_thread=aside.take, **more)
    appender._preparer = Preparer(context, "topic-0")
    replica.lead()
    return replica


def test_large_requests_use_a_thread_and_keep_the_order(aside: Aside) -> None:
    replica = with_thread(aside, TopicConfig(compacted=True))
    large, bad, small = keyed(b"a", size=20_000), keyed(None, codec=1), keyed(b"b")
    answers = [replica.append(one) for one in (large, bad, small)]
    assert len(aside.jobs) == 1 and replica.pending_reported == len(large) + len(bad) + len(small)
    replica.partition.configure(TopicConfig())  # later requests must wait, too, although the new settings need no preparation
    answers.append(replica.append(batch()))
    while aside.jobs:
        aside.work()
    replica.collect()
    replica.commit()
    assert [(one.error, one.base_offset) for (one,) in answers] == [(0, 0), (ErrorCode.INVALID_RECORD, -1), (0, 1), (0, 2)]
    assert replica.pending_reported == 0


def test_small_uncompressed_requests_need_no_thread(aside: Aside) -> None:
    replica = with_thread(aside, TopicConfig(compacted=True))
    assert replica.produce(keyed(b"a")).error is ErrorCode.NONE
    assert aside.jobs == []


def test_leadership_lost_during_preparation(aside: Aside) -> None:
    replica = with_thread(aside, TopicConfig(compression_codec=1))
    answers = replica.append(keyed(b"a", size=20_000))
    replica.depose(2)
    aside.work()
    assert [one.error for one in answers] == [ErrorCode.NOT_LEADER_OR_FOLLOWER]


def test_unexpected_error_fails_only_its_request(aside: Aside) -> None:
    replica = with_thread(aside, TopicConfig(compacted=True))
    answers = [replica.append(keyed(b"a", size=20_000)) for _ in range(2)]
    aside.work(MemoryError())
    aside.work()
    replica.collect()
    replica.commit()
    assert [one.error for (one,) in answers] == [ErrorCode.UNKNOWN_SERVER_ERROR, ErrorCode.NONE]


def outcome(aside: Aside, replica: Replica, records: bytearray) -> ErrorCode:
    answers = replica.append(records)
    aside.work()
    replica.collect()
    replica.commit()
    return answers[0].error


@pytest.mark.parametrize("config", [TopicConfig(compacted=True), TopicConfig(compression_codec=1)])
def test_all_partitions_share_a_limit_for_highly_compressed_batches(aside: Aside, config: TopicConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expansion, "SAVED_BYTES_MAX", 500_000)
    limit, clock, bomb = expansion.ExpansionLimit(), ManualClock(), keyed(b"a", codec=4, size=900_000)
    first, second = (with_thread(aside, config, expansion=limit, clock=clock) for _ in range(2))
    assert outcome(aside, first, bomb) is ErrorCode.NONE
    assert outcome(aside, second, bomb) is ErrorCode.REQUEST_TIMED_OUT
    assert outcome(aside, second, keyed(b"a", codec=4, size=1000)) is ErrorCode.NONE
    clock.advance(100)
    assert outcome(aside, second, bomb) is ErrorCode.NONE


def test_batches_do_not_grow_while_too_much_is_pending(aside: Aside) -> None:
    replica = with_thread(aside, TopicConfig(compression_codec=0), overfull=lambda: True)
    assert outcome(aside, replica, keyed(b"a", codec=4, size=20_000)) is ErrorCode.REQUEST_TIMED_OUT
    assert replica.produce(keyed(b"a", size=20_000)).error is ErrorCode.NONE


@pytest.mark.parametrize("codec", range(5))
def test_each_record_of_a_compressed_batch_is_limited(codec):
    replica = Replica(TopicConfig.parse({}, {"max.decompressed.message.bytes": 50}))
    replica.lead()
    assert replica.produce(keyed(b"a", b"b", codec=codec, size=43)).error is ErrorCode.NONE  # and 7 bytes of other fields
    assert replica.produce(keyed(b"a", codec=codec, size=44)).error is (ErrorCode.INVALID_RECORD if codec else ErrorCode.NONE)
