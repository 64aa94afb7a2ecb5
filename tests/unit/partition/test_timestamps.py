"""Batches whose header disagrees with their records, new and stored, and records that arrive expired."""

import random

import crc32c
import msgspec
import pytest
import zstandard

from broker.partition.cleaning.scope import scope_of
from broker.partition.config import TopicConfig
from broker.partition.partition import MAX_TIMESTAMP
from broker.partition.state import decode_state
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import HEADER_BYTES, check_batches, stamp
from chronik._kafka.records.builder import build_batch, rebuilt
from chronik._kafka.records.compression import Codec, compress
from chronik._kafka.records.control import Marker
from chronik._kafka.records.reader import Record, read_batches
from raft.api import Proposal
from tests.support.examples import examples
from tests.unit.partition.fakes import Replica
from tests.unit.replicas.retention_world import HOUR, INTERVAL_MS, World
from wal.api import AppliedState
from wal.entry import EntryKind

pytestmark = pytest.mark.medium

NOW = 1_700_000_000_000
OLD = NOW - 1_000 * HOUR


def sent(*times, header=None, codec=0, producer=(-1, -1, -1)):
    made = build_batch([Record(0, time, b"k", b"v") for time in times], codec, producer)
    return made if header is None else rebuilt(made, codec, made[HEADER_BYTES:], header)


def leader(**settings):
    replica = Replica(TopicConfig(**settings))
    replica.lead()
    return replica


def last_stored(replica):
    return replica.group.log.all[-1].payload()


def store_unchecked(replica, batch):
    """As a leader of version 0.1.0 does."""
    log, view = replica.group.log, memoryview(batch)
    count = stamp(view, check_batches(view, 1 << 20, 1 << 20), log.next_offset, 1) - log.next_offset
    log.add(replica.group.term, Proposal(EntryKind.DATA, (batch,), len(batch), crc32c.crc32c(batch), count))
    replica.flush()
    replica.commit()


def restart(replica, upgrade=False):
    """`upgrade`: the state has only the fields of version 0.1.0."""
    state, config = replica.partition.capture(), replica.partition.config
    data = msgspec.msgpack.encode(msgspec.msgpack.decode(state.data)[:7]) if upgrade else state.data
    replica.partition = replica.make_partition()
    replica.partition.configure(config)
    replica.partition.restore(AppliedState(state.index, data))
    replica.group.log.memory_from = state.index + 1
    replica.lead(replica.group.term + 1)


@pytest.mark.parametrize("codec", Codec)
@pytest.mark.parametrize("header", [-1, 0, OLD, NOW - 1, NOW + 2 * HOUR])
def test_the_largest_timestamp_is_taken_from_the_records(codec, header):
    replica = leader()
    assert not replica.produce(sent(NOW, NOW + 9, NOW - 5, header=header, codec=codec)).error
    assert last_stored(replica)[16:] == sent(NOW, NOW + 9, NOW - 5, codec=codec)[16:]
    assert replica.list_offset(NOW + 1)[1:3] == (NOW + 9, 1)


def test_a_corrected_batch_is_recognised_when_it_is_retried():
    replica = leader()
    assert [replica.produce(sent(NOW, header=-1, producer=(7, 0, sequence))).base_offset for sequence in (0, 1, 0)] == [0, 1, 0]


def test_an_ordinary_batch_is_not_decompressed():
    assert not leader().produce(rebuilt(sent(NOW, NOW + 1), Codec.GZIP, b"not gzip", NOW + 1)).error


@pytest.mark.parametrize(("wrong", "header", "settings"), [(OLD, None, {"timestamp_before_max_ms": HOUR}), (NOW + 2 * HOUR, -1, {})])
def test_the_timestamp_of_each_record_is_checked(wrong, header, settings):
    result = leader(**settings).produce(sent(NOW, wrong, -1, wrong, header=header))
    assert (result.error, [problem[0] for problem in result.problems]) == (ErrorCode.INVALID_TIMESTAMP, [1, 3])


def test_offset_deltas_are_corrected():
    replica = leader(compacted=True)
    all_zero = compress(Codec.GZIP, sent(NOW)[HEADER_BYTES:] * 70)
    assert not replica.produce(rebuilt(sent(*[NOW] * 70), Codec.GZIP, all_zero, NOW)).error
    assert list(read_batches(last_stored(replica))) == [Record(offset, NOW, b"k", b"v") for offset in range(70)]


def test_a_value_longer_than_its_record_is_refused():
    batch = sent(NOW, NOW)
    body = batch[HEADER_BYTES:].replace(b"\x02v", b"\x04v", 1)
    assert leader().produce(rebuilt(batch, 0, body, -1)).error is ErrorCode.INVALID_RECORD


def test_a_compacted_topic_accepts_the_window_of_zstd_level_22():
    batch = sent(NOW)
    stream = zstandard.ZstdCompressor(compression_params=zstandard.ZstdCompressionParameters.from_level(1, window_log=27)).compressobj()
    body = stream.compress(batch[HEADER_BYTES:]) + stream.flush()
    assert zstandard.get_frame_parameters(body).window_size == 1 << zstandard.ZstdCompressionParameters.from_level(22).window_log
    assert not leader(compacted=True).produce(rebuilt(batch, Codec.ZSTD, body, NOW)).error


@pytest.mark.parametrize("seed", range(examples(30)))
def test_seeks_find_stored_records_whatever_their_headers(seed):
    chance, replica, times = random.Random(seed), leader(), []
    for number in range(12):
        some = [NOW + 3 * number + chance.randrange(20) for _ in range(chance.randint(1, 3))]
        store_unchecked(replica, sent(*some, header=chance.choice([None, -1]), codec=chance.randrange(5)))
        times += some
        if chance.random() < 0.3:
            restart(replica, upgrade=chance.random() < 0.5)
        assert replica.list_offset(MAX_TIMESTAMP)[1:3] == (max(times), times.index(max(times)))
    for wanted in range(NOW, NOW + 55):
        assert replica.list_offset(wanted)[1:3] == next(((time, offset) for offset, time in enumerate(times) if time >= wanted), (-1, -1))


@pytest.mark.parametrize("upgrade", [False, True])
def test_a_stored_record_does_not_expire_with_an_old_one(upgrade):
    world = World(TopicConfig(retention_ms=HOUR))
    store_unchecked(world.replica, sent(OLD))
    store_unchecked(world.replica, sent(NOW, header=-1))
    restart(world.replica, upgrade)
    assert [world.run(INTERVAL_MS) for _ in range(13)] == [0] * 12 + [2]


def test_a_stored_record_is_not_compacted_before_its_lag():
    world = World(TopicConfig(compacted=True, deletes=False, min_compaction_lag_ms=HOUR))
    store_unchecked(world.replica, sent(OLD))
    store_unchecked(world.replica, sent(NOW, header=-1))
    partition = world.replica.partition
    for _ in ("before the survey", "after it"):
        assert scope_of(partition.segments(), 2, -1, partition.config, NOW + HOUR - 1) is None
        world.run()
    assert scope_of(partition.segments(), 2, -1, partition.config, NOW + HOUR) is not None


def test_an_old_log_with_complete_headers_is_read_once():
    world = World(TopicConfig())
    world.fill(3)
    restart(world.replica, upgrade=True)
    world.run()
    assert decode_state(world.replica.partition.capture().data).survey_end_offset == 0
    restart(world.replica)
    world.run(INTERVAL_MS)
    assert world.replica.group.disk_reads == 1


def check(world, after_ms):
    world.retention.check_soon(world.replica.group.group_id)
    return world.run(after_ms)


@pytest.mark.parametrize(("retention_ms", "grace_ms"), [(HOUR, INTERVAL_MS), (1_000, 1_000)])
def test_records_that_arrive_expired_stay_for_a_while(retention_ms, grace_ms, caplog):
    world = World(TopicConfig(retention_ms=retention_ms))
    for start in (0, 1):
        world.run(HOUR)
        world.replica.produce(sent(OLD))
        assert [check(world, 0), check(world, grace_ms - 1), check(world, 1)] == [start, start, start + 1]
    assert sum("already older than retention.ms" in message for message in caplog.messages) == 1


def test_a_new_leader_keeps_records_that_have_just_arrived():
    world = World(TopicConfig())
    world.run(HOUR)
    store_unchecked(world.replica, sent(OLD))
    restart(world.replica)
    assert [check(world, INTERVAL_MS - 1), check(world, 1)] == [0, 1]


def test_later_writes_do_not_keep_an_ended_segment():
    world = World(TopicConfig(segment_bytes=100))
    for _ in range(3):
        world.replica.produce(sent(OLD))
        start = check(world, INTERVAL_MS // 2)
    assert start == 1


def test_a_follower_describes_a_producer_with_the_time_of_its_marker():
    replica = leader()
    replica.wall_ms += 5
    replica.partition.append_marker(Marker(producer_id=7, producer_epoch=1, commit=True, coordinator_epoch=0), lambda result: None)
    replica.collect()
    replica.commit()
    restart(replica)
    replica.depose(5)
    assert [(one.producer_id, one.last_timestamp) for one in replica.partition.describe_producers()] == [(7, NOW + 5)]


@pytest.mark.parametrize(("decided_ms", "time_ms"), [(NOW - HOUR, NOW - HOUR), (NOW + 5, NOW + 5), (NOW + 1_000 * HOUR, NOW)])
def test_a_marker_has_the_time_of_its_decision_unless_that_would_stop_retention(decided_ms, time_ms):
    replica = leader()
    replica.partition.append_marker(Marker(7, 1, 0, True, decided_ms), lambda result: None)
    replica.collect()
    replica.commit()
    restart(replica)
    replica.depose(5)
    assert [one.last_timestamp for one in replica.partition.describe_producers()] == [time_ms]
