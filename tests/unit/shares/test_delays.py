"""The growing delay after a failure, and the header that holds a record back."""

from random import Random

import pytest

from broker.shares.delivery.table import GROUP_BYTES, RUN_BYTES
from chronik._jobs.delays import DELIVER_AT, TIME_MS_MAX, due_time_ms
from chronik._kafka.records.reader import read_batches
from chronik._kafka.sharing import Verdict
from tests.unit.shares.bench import Bench


def until(time_ms):
    return [(DELIVER_AT, b"%d" % time_ms)]


def test_the_delay_doubles_up_to_its_limit():
    bench = Bench({"share.redelivery.backoff.ms": 1000, "share.redelivery.backoff.max.ms": 3000})
    bench.produce()
    member = bench.join()
    member.fetch()
    for count, delay_ms in enumerate((1000, 2000, 3000, 3000), 2):
        start_ms = bench.wall_ms
        assert member.fetch((0, 0, Verdict.RELEASE), max_wait_ms=9000) == {0: count}
        assert 0 <= bench.wall_ms - start_ms - delay_ms < 50


def test_a_delay_blocks_nothing_and_survives_a_crash():
    bench = Bench({"share.redelivery.backoff.ms": 10_000, "share.partition.max.record.locks": 100})
    bench.produce(100)
    bench.produce()
    member = bench.join()
    assert len(member.fetch()) == 100
    assert member.fetch((0, 99, Verdict.RELEASE)) == {100: 1}
    member.acknowledge((100, 100, Verdict.ACCEPT))
    bench.restart()
    member = bench.join()
    assert not member.fetch()
    assert member.fetch(max_wait_ms=20_000) == dict.fromkeys(range(100), 2)


@pytest.mark.parametrize("codec", range(5))
def test_held_records_come_at_their_time(codec, caplog):
    bench = Bench()
    due_ms = bench.wall_ms + 8000
    bench.produce(6, {1: until(due_ms + 1000), 2: until(5), 3: until(due_ms), 4: [(DELIVER_AT, b"soon")]}, codec=codec)
    member = bench.join()
    assert list(member.fetch()) == [0, 2, 4, 5]
    assert [record.offset for record in read_batches(member.parts[0].records)] == [0, 2, 4, 5]
    assert "cannot be read" in caplog.text
    member.acknowledge(*((offset, offset, Verdict.ACCEPT) for offset in (0, 2, 4, 5)))
    bench.restart()
    member = bench.join()
    assert member.fetch(max_wait_ms=20_000) == {3: 1} and 0 <= bench.wall_ms - due_ms < 100
    assert member.fetch(max_wait_ms=20_000) == {1: 1}


def test_a_record_that_is_due_is_not_overtaken():
    bench = Bench()
    bench.produce(3, {place: until(bench.wall_ms + 3000 - 1000 * place) for place in range(3)})
    member = bench.join()
    assert not member.fetch()
    bench.wait(4000)
    assert member.fetch(max_records=1) == {2: 1}
    assert member.fetch() == {0: 1, 1: 1}


def test_at_the_limit_only_large_queues_wait(caplog):
    bench = Bench(partitions=2)
    bench.process.member.shares.table.stored_bytes_max = GROUP_BYTES + 250 * RUN_BYTES
    bench.produce(250, {place: until(bench.wall_ms + 20_000 + place) for place in range(250)})
    member = bench.join()
    assert not member.fetch(max_wait_ms=3000)
    bench.produce()
    assert not member.fetch() and "too many are delayed" in caplog.text
    bench.produce(index=1)
    assert bench.join("b").fetch(partitions=(1,)) == {0: 1}
    bench.wait(20_000)
    assert 250 in member.fetch() | member.fetch()


def test_failures_do_not_grow_the_state_far_beyond_the_limit():
    bench = Bench({"share.redelivery.backoff.ms": 900_000})
    bench.process.member.shares.table.stored_bytes_max = 200 * RUN_BYTES
    bench.produce(1000)
    member = bench.join()
    for first in (0, 500):
        member.fetch()
        assert not member.acknowledge((first, first + 499, *[Verdict.ACCEPT, Verdict.RELEASE] * 250))
        bench.wait(3000)
    assert (bench.jobs().delayed, bench.jobs().due) == (250, 250)


NUMBERS = [
    b"1700000000000",
    b" 1700000000000\n",
    b"1700000000",
    b"1699999999.9991",
    b"1699999999999.25",
    b"1.7E12",
    b"17" + b"0" * 14,
    b"17" + b"0" * 17,
]
DATES = [b'"2023-11-14T22:13:20Z"', b"2023-11-14 23:13:20.000+01:00", b"2023-11-14T19:13:20.000000000-03:00[America/Argentina/Buenos_Aires]"]


@pytest.mark.parametrize("value", [*NUMBERS, *DATES, (1_700_000_000_000).to_bytes(8), (1_700_000_000).to_bytes(8)])
def test_forms_of_a_time(value):
    assert due_time_ms([(DELIVER_AT, b"1"), (DELIVER_AT, value)]) == 1_700_000_000_000


def test_any_value_is_a_time_or_a_value_error():
    random = Random(1)
    for _ in range(2000):
        value = bytearray(random.choice((*NUMBERS, *DATES, b"0001-01-01T00:00:00+01:00", b"9999-12-31T23:59:59-01:00")))
        value[random.randrange(len(value))] = random.choice(b"0129-+:TZ \xff\0")
        try:
            time_ms = due_time_ms([(DELIVER_AT, bytes(value[: random.randrange(40)]))])
        except ValueError:
            continue
        assert 0 <= time_ms <= TIME_MS_MAX


def test_a_backoff_of_a_clock_that_was_ahead_ends_with_its_correction_and_a_delay_stays():
    year_ms = 365 * 86_400_000
    bench = Bench({"share.redelivery.backoff.ms": 60_000})
    bench.produce()
    bench.produce(headers={0: until(bench.wall_ms + year_ms + 600_000)})
    member = bench.join()
    assert member.fetch() == {0: 1}
    bench.leader("jobs").clock_ahead_ms = year_ms
    member.acknowledge((0, 0, Verdict.RELEASE))
    assert not member.fetch(max_wait_ms=3_000)
    bench.leader("jobs").clock_ahead_ms = 0
    assert member.fetch(max_wait_ms=5_000) == {0: 2}
    assert not member.fetch(max_wait_ms=3_000)
