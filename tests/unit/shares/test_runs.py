"""Pages of runs, and the formats of version 0.2.0."""

from collections import Counter
from random import Random

import msgspec
import pytest

from broker.partition.run_table import RunTable
from broker.partition.runs import NEVER, Run
from broker.partition.shares import PREFIX, ShareLog, decode_share_command
from chronik._base.errors import DamageError
from chronik._kafka.sharing import FAILURES_MAX
from tests.support.examples import examples


@pytest.mark.parametrize("seed", range(examples(3)))
def test_pages_agree_with_a_dictionary(seed, monkeypatch):
    monkeypatch.setattr("broker.partition.run_table.PAGE_RUNS", 8)
    random, table, plain = Random(seed), RunTable(), {}
    for step in range(1200):
        first, cause = 10 * random.randrange(60), random.choice((0, 0, 0, 1, 2))
        if random.random() < (0.05 if step // 200 % 2 else 0.8):
            failures = random.choice((0, 1, 25, 255, 256, FAILURES_MAX))
            due_ms, failure = 0 if cause else random.randrange(30), random.choice(("", "", "", "KeyError: ü", "OSError"))
            plain[first] = Run(first, first + random.randint(1, 10), failures, due_ms, cause, random.randrange(4), failure)
            table.put(plain[first])
        else:
            assert table.pop(first) == plain.pop(first, None)
        if step % 50 == 0:
            table = RunTable.unpack(table.pack()).copy()
        runs = [plain[first] for first in sorted(plain)]
        dead, alive = [run for run in runs if run.cause], [run for run in runs if run.due_ms]
        parked = [run for run in runs if not run.cause and not run.due_ms]
        assert (list(table), len(table), list(table.dead_runs()), table.first_offset) == (runs, len(runs), dead, min(plain, default=NEVER))
        sums = [sum(run.stop - run.first for run in part) for part in (runs, dead, parked, [run for run in alive if run.due_ms <= 9])]
        assert [table.records, table.dead, table.parked, table.due_records(9)] == sums and list(table.parked_runs()) == parked
        kinds = Counter((run.state(step % 30), run.failure.partition(":")[0]) for run in runs for _ in range(run.first, run.stop))
        assert sum((section.tally for section in table.sections(0, NEVER, step % 30)), Counter()) == kinds
        assert table.failed == sum(run.stop - run.first for run in runs if run.has_failed)
        low, high = step % 600, step % 600 + step % 97 + 1
        assert table.between(low, high) == [run for run in runs if run.stop > low and run.first < high]
        assert table.find(low) == next((run for run in runs if run.first <= low < run.stop), None)
        assert table.first_in_turn(low) == next((max(run.first, low) for run in runs if run.stop > low and run.takes_turn), NEVER)
        assert table.earliest() == min(alive, key=lambda run: run.due_ms) if alive else table.earliest_ms == NEVER


@pytest.mark.parametrize("failure", ["", "OSError"])
def test_a_page_that_is_cut_short_is_damage(failure):
    table = RunTable()
    table.put(Run(1, 2, failure=failure))
    (page,) = table.pack()
    for size in range(len(page)):
        with pytest.raises(DamageError):
            RunTable.unpack([page[:size]])


def test_the_old_formats_are_read_and_kept_until_a_command_allows_pages():
    log, encode = ShareLog(), msgspec.msgpack.encode
    log.restore(encode([1, 1, {"g": [9, {5: [5, 7, 1, 99, 0], 2: [2, 3, 0, 0, 0]}]}]))
    log.apply(decode_share_command(PREFIX + encode([2, False, [], {"g": [10, [[9, 10, 1, 0, 1]], [2]]}])))
    assert msgspec.msgpack.decode(log.capture()) == [2, 1, {"g": [10, {5: [5, 7, 1, 99, 0, 0, ""], 9: [9, 10, 1, 0, 1, 0, ""]}, [0] * 7, [], None]}]
    log.apply(decode_share_command(PREFIX + encode([3, False, [], {}, True])))
    log.restore(log.capture())
    assert log.paged and list(log.groups["g"].runs) == [Run(5, 7, 1, 99), Run(9, 10, 1, 0, 1)]


def test_earlier_versions_skip_the_ending_of_a_run():
    earlier = msgspec.defstruct("Run", ["first", "stop", "deliveries", "due_ms", "cause"], array_like=True)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(Run(5, 7, 1, 99)), type=earlier) == earlier(5, 7, 1, 99, 0)


@pytest.mark.parametrize("seed", range(examples(3)))
def test_runs_that_are_cut_or_resized_agree_with_their_records(seed, monkeypatch):
    monkeypatch.setattr("broker.partition.run_table.PAGE_RUNS", 8)
    random, table, plain = Random(seed), RunTable(), {}
    kinds = [{}, {}, {"due_ms": 5}, {"due_ms": 9, "deliveries": 2, "failure": "OSError"}, {"cause": 1}, {"ending": 2}]
    for first in range(0, 600, 50):
        run = Run(first, first + 50, **random.choice(kinds))
        table.put(run)
        plain |= dict.fromkeys(range(run.first, run.stop), run.part(0, 0))
    while plain:
        first = random.choice(list(plain))
        run = table.find(first)
        stop = min(first + random.choice((1, 1, 3, 50)), run.stop)
        if run.first < first and stop == run.stop and random.random() < 0.5:
            table.put(run.part(run.first, first))
        else:
            table.cut(first, stop)
        plain = {offset: kind for offset, kind in plain.items() if not first <= offset < stop}
        assert {offset: one.part(0, 0) for one in table for offset in range(one.first, one.stop)} == plain
        rebuilt = RunTable.unpack(table.pack())
        for field in ("records", "dead", "parked", "failed", "first_offset", "earliest_ms"):
            assert getattr(table, field) == getattr(rebuilt, field), field
        assert (list(table), len(table)) == (list(rebuilt), len(rebuilt))
