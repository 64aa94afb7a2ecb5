"""Groups with share.key.order.enable. A record's key is one letter of a text, and "-" is no key."""

from random import Random

import pytest

from broker.partition.commands import CommandQueue
from broker.shares.base.context import KEY_LIMIT
from broker.shares.delivery.counts import JobCounts
from broker.shares.reading import loader
from broker.shares.reading.open_batch import OpenBatch
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated import alter_share_group_offsets as alter
from chronik._kafka.records.batch import HEADER_BYTES
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.compression import CompressionError
from chronik._kafka.records.reader import Record, read_batches
from chronik._kafka.sharing import RECLAIM_MS, Verdict
from tests.support.examples import examples
from tests.unit.shares.bench import Bench, Member
from tests.unit.shares.test_prefetching import Worker

ORDER = "share.key.order.enable"
ON, OFF = {ORDER: "true"}, {ORDER: "false"}
BACKOFF = {"share.redelivery.backoff.ms": 5000}
ACCEPT, RELEASE, REJECT = Verdict.ACCEPT, Verdict.RELEASE, Verdict.REJECT


def send(bench, keys, delay_ms=0, codec=0):
    headers = [(DELIVER_AT, b"%d" % (bench.wall_ms + delay_ms))] if delay_ms else ()
    batch = build_batch([Record(0, bench.wall_ms, None if key == "-" else key.encode(), b"", headers) for key in keys], codec)
    assert not bench.result(lambda done: bench.partition().append(memoryview(batch), -1, done)).error


def get(member, *verdicts, **fields):
    """Send (offset, verdict) pairs, and return the offsets of the next records."""
    got = list(member.fetch(*((offset, offset, verdict) for offset, verdict in verdicts), **fields))
    assert [record.offset for part in member.parts for record in read_batches(part.records)] == got
    return got


def delete_below(bench, offset):
    assert not bench.result(lambda done: bench.partition().advance_log_start(offset, done))


def hold_commits(monkeypatch):
    monkeypatch.setattr(CommandQueue, "collect", lambda _: None)


def resume_commits(bench, monkeypatch):
    monkeypatch.undo()
    bench.process.clock.run(bench.partition().group.mark_dirty)


@pytest.mark.parametrize("codec", [0, 4])
def test_a_key_has_one_record_in_flight_and_other_keys_go_on(codec):
    bench = Bench(ON)
    send(bench, "aab--ba", codec=codec)
    one, other = bench.join(), bench.join("b")
    assert get(one) == [0, 2, 3, 4]
    assert get(other) == []
    assert bench.jobs() == JobCounts(locked=4, behind_key=3, hot_key_records=2, hot_key_offset=1)
    assert get(one, (2, ACCEPT)) == [5]
    assert not one.acknowledge((0, 0, ACCEPT))
    assert get(other) == [1]
    assert get(other, (1, ACCEPT)) == [6]


def test_long_and_empty_keys_are_keys():
    bench = Bench(ON)
    send(bench, ["", "x" * 200, "x" * 199 + "y", "", "x" * 200])
    assert get(bench.join()) == [0, 1, 2]


def test_keys_are_found_in_a_compacted_batch():
    batch = build_batch([Record(0, 1 << 9 * place, b"%d" % place, b"v" * 100 * place) for place in range(4)])
    whole = OpenBatch.of(batch, bytes(batch[HEADER_BYTES:]))
    thinned = whole.build([whole.take(offset, 1, 1000)[0] for offset in (1, 3)], 2, 4)
    assert OpenBatch.of(thinned, bytes(thinned[HEADER_BYTES:])).keys(0, 4) == [None, b"1", None, b"3"]


def test_a_value_that_is_longer_than_its_record_is_malformed():
    batch = build_batch([Record(0, 0, b"k", b"vvvv"), Record(1, 0, b"j", bytes(60))])
    records = bytes(batch[HEADER_BYTES:]).replace(b"\x08vvvv", b"\x28vvvv")
    with pytest.raises(ValueError, match="longer than its record"):
        OpenBatch.of(batch, records).keys_and_headers(0, 2)


@pytest.mark.parametrize("seed", range(examples(10)))
def test_damaged_records_raise_only_the_errors_that_callers_catch(seed):
    random = Random(seed)
    batch = build_batch([Record(0, 0, b"%d" % place, bytes(place), [("name", b"value")]) for place in range(8)])
    refused = 0
    for _ in range(300):
        records = bytearray(batch[HEADER_BYTES:])
        records[random.randrange(len(records))] = random.randrange(256)
        try:
            opened = OpenBatch.of(batch, bytes(records))
            assert len(opened.keys(0, 8)) == len(opened.keys_and_headers(0, 8)) == 8
        except IndexError, ValueError:
            refused += 1
    assert 0 < refused < 300


def test_a_retry_keeps_its_place_also_under_a_new_leader():
    """Pulsar #23480."""
    bench = Bench(ON | {"share.redelivery.backoff.ms": 10_000})
    send(bench, "aab")
    member = bench.join()
    assert get(member) == [0, 2]
    assert get(member, (0, RELEASE), (2, ACCEPT)) == []
    bench.restart()
    send(bench, "b")
    member = bench.join()
    assert get(member) == [3]
    assert member.fetch(max_wait_ms=15_000) == {0: 2}
    assert get(member, (0, ACCEPT)) == [1]


def test_a_key_in_its_backoff_is_no_stalled_queue():
    bench = Bench(ON | {"share.redelivery.backoff.ms": 600_000}, broker={"group.share.record.lock.duration.ms": "1000"})
    send(bench, "aaa")
    member = bench.join()
    get(member)
    get(member, (0, RELEASE))
    for _ in range(2):
        bench.wait(3000)
        found = bench.watched()
    assert (found.status, found.lag, [(one.reason, one.records) for one in found.waiting]) == ("warning", 3, [("key_blocked", 2)])


def test_the_successor_waits_for_the_commit(monkeypatch):
    bench = Bench(ON)
    send(bench, "aa")
    one, other = bench.join(), bench.join("b")
    assert get(one) == [0]
    hold_commits(monkeypatch)
    one.wire.send(one.request((0, 0, ACCEPT), max_records=0), lambda _: None)
    assert get(other) == []
    resume_commits(bench, monkeypatch)
    assert get(other) == [1]


def test_a_dead_record_frees_its_key_before_its_letter_is_written():
    bench = Bench(ON | {"share.delivery.count.limit": 2, "errors.deadletterqueue.topic.name": "dlq.missing"})
    send(bench, "aaa")
    member = bench.join()
    assert get(member) == [0]
    assert get(member, (0, REJECT)) == [1]
    assert get(member, (1, RELEASE)) == [1]
    assert get(member, (1, RELEASE)) == [2]
    bench.restart()
    assert get(bench.join()) == [2] and bench.jobs().dying == 2


def test_a_lost_lock_brings_the_same_record_again():
    """Pulsar #21396: a key was stuck after a reconnect."""
    bench = Bench(ON, broker={"group.share.record.lock.duration.ms": "2000"})
    send(bench, "aa")
    member = bench.join()
    assert get(member) == [0]
    member.wire.close()
    member = Member(bench, "a")
    assert member.fetch(max_wait_ms=1000) == {0: 2}
    assert member.fetch(max_wait_ms=3000) == {0: 3}
    assert get(member, (0, ACCEPT)) == [1]


def test_a_delayed_record_holds_no_key_and_takes_its_place_when_it_is_due():
    bench = Bench(ON)
    send(bench, "ab", delay_ms=3000)
    send(bench, "aaa")
    member = bench.join()
    assert get(member) == [2]
    assert get(member, (2, ACCEPT)) == [3]
    assert get(member, max_wait_ms=5000) == [1]
    assert get(member, (3, ACCEPT)) == [0]
    assert get(member, (0, ACCEPT)) == [4]


def test_a_record_that_became_due_without_a_fetch_comes_before_its_line():
    bench = Bench(ON)
    send(bench, "a", delay_ms=2000)
    send(bench, "aa")
    member = bench.join()
    assert get(member) == [1]
    bench.wait(3000)
    assert get(member, (1, ACCEPT)) == [0]


def test_deleted_records_do_not_free_a_key_that_a_member_has():
    """Pulsar #25627: expiry reordered."""
    bench = Bench(ON | BACKOFF)
    send(bench, "ababab")
    member = bench.join()
    assert get(member) == [0, 1]
    assert get(member, (1, RELEASE)) == []
    delete_below(bench, 4)
    assert get(member) == [5]
    assert bench.jobs() == JobCounts(locked=2, lost=3, behind_key=1, hot_key_records=1, hot_key_offset=4, failed=1)
    assert get(member, (0, ACCEPT)) == [4]


def test_compaction_takes_records_out_of_a_line():
    bench = Bench(ON, {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0"})
    send(bench, "aaab")
    send(bench, "a")
    member = bench.join()
    assert get(member) == [0, 3]
    bench.wait(3000)
    send(bench, "c")
    bench.wait(15_000)
    assert get(member) == [5]
    assert get(member, (0, ACCEPT)) == [4]
    assert bench.jobs() == JobCounts(locked=3, done=1)


def test_a_reset_begins_the_order_again():
    bench = Bench(ON)
    send(bench, "aaa")
    member = bench.join()
    assert get(member) == [0]
    assert not bench.beat("a", -1).error_code
    partitions = [alter.AlterShareGroupOffsetsRequestPartition(partition_index=0, start_offset=1)]
    topics = [alter.AlterShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=partitions)]
    assert not bench.ask_coordinator(alter.AlterShareGroupOffsetsRequest(group_id="g", topics=topics)).error_code
    assert bench.process.member.shares.context.key_queues_bytes == 0
    assert get(bench.join("b")) == [1]


def test_switching_on_waits_for_all_records_in_flight_and_orders_those_that_fail():
    bench = Bench()
    send(bench, "aaaab")
    member = bench.join()
    assert get(member, max_records=3) == [0, 1, 2]
    bench.configure(ON)
    assert get(member) == [4]
    assert get(member, (1, RELEASE)) == []
    assert get(member, (0, RELEASE)) == []
    assert get(member, (2, ACCEPT)) == [0]
    assert get(member, (0, ACCEPT)) == [1]
    assert get(member, (1, ACCEPT)) == [3]


def test_the_only_record_of_a_key_comes_again_when_it_fails_after_the_switch():
    bench = Bench()
    send(bench, "a")
    member = bench.join()
    assert get(member) == [0]
    bench.configure(ON)
    assert get(member) == []
    assert get(member, (0, RELEASE)) == [0]


def test_switching_on_waits_for_earlier_acknowledgements(monkeypatch):
    bench = Bench()
    send(bench, "aa")
    one, other = bench.join(), bench.join("b")
    assert get(one, max_records=1) == [0]
    hold_commits(monkeypatch)
    one.wire.send(one.request((0, 0, ACCEPT), max_records=0), lambda _: None)
    bench.configure(ON)
    assert get(other) == []
    resume_commits(bench, monkeypatch)
    assert get(other) == [1]


@pytest.mark.parametrize("restarts", [False, True])
def test_switching_off_delivers_all_that_waited(restarts):
    bench = Bench(ON)
    send(bench, "a-" * 700)
    member = bench.join()
    while got := get(member):
        assert not member.acknowledge(*((offset, offset, ACCEPT) for offset in got if offset))
    assert bench.jobs().behind_key == 699
    bench.configure(OFF)
    assert bench.jobs() == JobCounts(due=699, locked=1, done=700)
    if restarts:
        bench.restart()
        member = bench.join()
    assert [offset for _ in range(4) for offset in get(member)] == list(range(0 if restarts else 2, 1400, 2))


def test_a_reclaimed_record_holds_its_key():
    bench = Bench(ON)
    bench.beat("a")
    send(bench, "aabb")
    assert get(Worker(bench, "a")) == [0, 2]
    bench.restart()
    other, holder = Worker(bench, "b"), Worker(bench, "a")
    assert not holder.say(0, Verdict.RENEW)
    assert get(other, max_wait_ms=2 * RECLAIM_MS) == [2]
    assert not holder.say(0, ACCEPT)
    assert get(other) == [1]


def test_a_record_that_is_reclaimed_and_accepted_at_once_holds_its_key_until_the_commit(monkeypatch):
    bench = Bench(ON)
    send(bench, "-" * 600 + "aa")
    member = bench.join()
    assert get(member, max_records=1) == [0]  # the scan has not reached the key
    holder = Worker(bench, "w")
    hold_commits(monkeypatch)
    holder.wire.send(holder.request((600, 600, ACCEPT), max_records=0), lambda _: None)
    assert get(member, max_records=1000) + get(member) == list(range(1, 600))
    resume_commits(bench, monkeypatch)
    assert get(member) == [601]


@pytest.mark.slow
def test_a_million_records_of_one_key_stop_no_other_key():
    """Pulsar #25706."""
    bench = Bench(ON)
    batch = build_batch([Record(0, bench.wall_ms, b"a", b"")] * 10_000, 4)
    for _ in range(100):
        assert not bench.result(lambda done: bench.partition().append(memoryview(bytearray(batch)), -1, done)).error
    send(bench, "b")
    member = bench.join()
    assert get(member, max_wait_ms=20_000) == [0]
    assert get(member, max_wait_ms=20_000) == [1_000_000]
    assert bench.jobs() == JobCounts(locked=2, behind_key=999_999, hot_key_records=999_999, hot_key_offset=1)
    assert get(member, (0, ACCEPT)) == [1]
    assert bench.partition().shares.run_count() <= 100


@pytest.mark.parametrize("limits", [{"WAITING_MAX": 1000}, {"NODE_BYTES": 8000, "FREE_BYTES": 8000}])
def test_beyond_the_limit_health_names_the_key_by_a_record(limits, monkeypatch, caplog):
    for name, value in limits.items():
        monkeypatch.setattr(f"broker.shares.keys.key_scheduler.{name}", value)
    bench = Bench(ON)
    send(bench, ["secret"] * 1500 + ["b"])
    member = bench.join()
    assert (get(member), get(member)) == ([0], [])
    troubles = bench.process.node.base.troubles
    troubles.tick(bench.process.clock.now_ms())
    assert KEY_LIMIT not in troubles.shown()
    (reason,) = [one.reason for one in bench.watched().problems if one.code == KEY_LIMIT.code]
    assert "jobs-0" in reason and "for the key of the record at offset 1" in reason and "secret" not in reason + caplog.text
    assert [(one.reason, bench.watched().status) for one in bench.watched().waiting] == [("key_limit", "warning")]
    delete_below(bench, 1400)
    assert get(member) == [1500]


@pytest.mark.parametrize(("error", "first"), [(KafkaError(ErrorCode.REQUEST_TIMED_OUT), []), (CompressionError("too large"), [0, 1])])
@pytest.mark.interpreted("replaces a method of the loader")
def test_a_busy_node_waits_for_the_keys_and_an_unreadable_batch_is_reported(error, first, monkeypatch):
    def refuse(*_):
        raise error

    def opening(job, *arguments):
        original(job, *arguments)
        job._expand = refuse

    original = loader._Opening.__init__
    bench = Bench(ON)
    send(bench, "aa", codec=4)
    member = bench.join()
    monkeypatch.setattr(loader._Opening, "__init__", opening)
    assert get(member, max_wait_ms=2000) == first
    monkeypatch.undo()
    assert get(member, max_wait_ms=2000) == ([] if first else [0])
    assert bench.process.node.base.troubles.counts().get("queue_keys_unreadable", 0) == len(first)


def test_records_are_urgent_when_no_other_can_follow():
    def is_urgent(member, *verdicts):
        assert get(member, *verdicts, max_records=1)
        return member.parts[0].is_urgent

    bench = Bench(ON)
    bench.beat("w")
    send(bench, "aabc")
    worker = Worker(bench, "w")
    assert not is_urgent(worker)
    assert not is_urgent(worker, (0, ACCEPT))
    assert not is_urgent(worker)
    assert is_urgent(worker)
    assert not worker.say(1, RELEASE)
    assert not is_urgent(bench.join()), "other clients get no field of Chronik's own"


@pytest.mark.parametrize(("keys", "is_urgent"), [("abcdefgh", False), ("aabbccddefgh", True)])
def test_records_are_urgent_when_held_keys_scatter_them(keys, is_urgent):
    bench = Bench(ON)
    bench.beat("w")
    send(bench, keys)
    worker = Worker(bench, "w")
    assert len(get(worker, max_records=4)) == 4
    assert worker.parts[0].is_urgent == is_urgent


@pytest.mark.parametrize("phase_ms", range(0, 2000, 250))
def test_records_that_compaction_has_removed_do_not_come_from_memory_out_of_turn(phase_ms):
    def count_stored():
        found = bench.result(lambda done: bench.partition().read(0, 1 << 20, -1, False, True, done))
        return len(list(read_batches(b"".join(found.chunks))))

    bench = Bench(ON, {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0"})
    member = bench.join()
    get(member)
    send(bench, "xy")
    bench.wait(8000 + phase_ms)  # the leader reads ahead while nobody asks
    send(bench, "bbb")
    bench.wait(1100)
    send(bench, "z")
    bench.until(lambda: count_stored() == 4)
    member.fetch()
    keys = [record.key for part in member.parts for record in read_batches(part.records)]
    assert keys.count(b"b") == 1
