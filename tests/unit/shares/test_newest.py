"""Under `latest`, neither the repeat of an old id nor a resent letter replaces or follows a newer value."""

from random import Random

import pytest

from chronik._jobs.dead_letters import resent, with_deduplication_id, with_original_offset
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.limits import KEY_LATEST
from chronik._jobs.newest import REMEMBERED_RECORDS, NewestValues
from chronik._jobs.record_ids import ID_HEADER
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker
from chronik._kafka.records.reader import Record
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_letters import append
from tests.unit.shares.test_order import ACCEPT, get

LATEST = {KEY_LATEST: "true"}


def value(bench, key, name, delay_ms=0):
    delay = [(DELIVER_AT, b"%d" % (bench.wall_ms + delay_ms))] if delay_ms else []
    return Record(0, bench.wall_ms, key, name, [("user", None), (ID_HEADER, name), *delay])


def copy(bench, job, offset, number, group="g"):
    marked = with_original_offset(resent(job, group)._replace(timestamp=bench.wall_ms), offset)
    return with_deduplication_id(marked, "jobs", Record(number, 0, None, None), (b"id", 0))


def append_transaction(bench, producer_id, record, commits):
    batch = build_batch([record], producer=(producer_id, 0, 0), attributes=TRANSACTIONAL_BIT)
    assert not bench.result(lambda done: bench.partition().append_transactional(memoryview(batch), -1, "t", False, done)).error
    assert not bench.result(lambda done: bench.partition().append_marker(Marker(producer_id, 0, 0, commits), done)).error


def work_off(member):
    done = []
    while got := get(member, max_wait_ms=200):
        assert not member.acknowledge(*((offset, offset, ACCEPT) for offset in got))
        done += got
    return done


def test_a_repeat_spares_a_newer_value_that_is_delayed():
    bench = Bench(LATEST)
    append(bench, value(bench, b"k", b"a"), value(bench, b"k", b"b", 5_000), value(bench, b"k", b"a"))
    member = bench.join()
    assert work_off(member) == [0]
    bench.wait(5_000)
    assert work_off(member) == [1] and bench.jobs().replaced == 1


@pytest.mark.parametrize("isolation", ["read_uncommitted", "read_committed"])
@pytest.mark.parametrize("is_retry_transactional", [True, False])
def test_the_retry_of_an_aborted_record_is_no_repeat(is_retry_transactional, isolation):
    """With read_committed, the window hides the aborted record. Otherwise the search for repeats must pass over it."""
    bench = Bench({**LATEST, "share.isolation.level": isolation}, broker={"transaction.partition.verification.enable": "false"})
    append_transaction(bench, 7, value(bench, b"k", b"a"), commits=False)  # its marker has offset 1
    append(bench, value(bench, b"k", b"b"))
    member = bench.join()
    assert work_off(member) == [2]
    if is_retry_transactional:
        append_transaction(bench, 8, value(bench, b"k", b"a"), commits=True)
    else:
        append(bench, value(bench, b"k", b"a"))
    assert work_off(member) == [3]


def test_a_record_that_inherits_the_headers_of_a_copy_is_a_new_value():
    bench = Bench(LATEST)
    old = value(bench, b"k", b"a")
    heir = copy(bench, value(bench, b"k", b"c"), 0, 1)._replace(timestamp=bench.wall_ms - 1)
    append(bench, old, value(bench, b"k", b"b"))
    append(bench, heir)
    assert work_off(bench.join()) == [2]


def test_memory_is_bounded_and_covers_the_recent_records():
    values = NewestValues()
    for offset in range(5 * REMEMBERED_RECORDS):
        assert not values.add(offset, b"%d" % (offset // 2), b"%d" % offset)
        values.forget_old(offset + 1)
    assert values.size_bytes < 2 << 20
    first = 4 * REMEMBERED_RECORDS
    assert values.add(5 * REMEMBERED_RECORDS, b"%d" % (first // 2), b"%d" % first)


@pytest.mark.parametrize("seed", range(examples(10)))
def test_each_key_ends_with_its_newest_value_as_in_a_plain_model(seed, monkeypatch):
    for module in ("key_reader", "key_scheduler", "outdated"):
        monkeypatch.setattr(f"broker.shares.keys.{module}.KEYS_PER_STEP", 5)
    choose = Random(seed)
    bench = Bench(LATEST)
    member = bench.join()
    log = []  # of each offset: the record, and the offset at which its value was first sent
    handled = {}

    def next_record():
        kind = choose.choice(["new", "repeat", "resend", "for another group"]) if log else "new"
        if kind == "new":
            return value(bench, choose.choice([b"x", b"y", b"z" * 100]), b"%d" % len(log)), len(log)
        first = choose.choice(log)[1]
        original = log[first][0]
        return (original if kind == "repeat" else copy(bench, original, first, len(log), "g" if kind == "resend" else "h")), first

    for _ in range(15):
        batch = []
        for _ in range(choose.randint(1, 8)):
            log.append(next_record())
            batch.append(log[-1][0])
        append(bench, *batch, codec=choose.choice([0, 4]))
        if choose.random() < 0.25:
            bench.restart()
            member = bench.join()
        if choose.random() < 0.6:
            for offset in work_off(member):
                record, first = log[offset]
                assert first >= handled.get(record.key, 0)
                handled[record.key] = first
            assert handled == {record.key: first for offset, (record, first) in enumerate(log) if offset == first}
            assert not bench.jobs().unfinished
