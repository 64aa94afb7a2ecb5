"""The map of offsets that restores and reverts share, against plain sets of offsets."""

from itertools import pairwise
from random import Random

import pytest

from broker.partition import run_table
from broker.partition.positions import MappedRange, OffsetMap, checked, moved
from broker.partition.run_table import RunTable
from broker.partition.runs import Run
from broker.partition.shares import LetterEvent, LetterEventKind, Progress
from tests.support.examples import examples
from tests.unit.shares.test_positions import END, random_position


@pytest.fixture
def random(monkeypatch):
    monkeypatch.setattr(run_table, "PAGE_RUNS", 4)
    return Random(1)


def random_map(random):
    """Return a map with gaps on both sides, and the new offset for each old one that has any."""
    ranges = []
    new_offsets = {}
    new_first = 0
    for first, stop in pairwise(sorted(random.sample(range(END + 1), random.randrange(10)))):
        if random.random() < 0.7:
            new_first += random.choice((0, 0, 1, 7))
            ranges.append(MappedRange(first, stop, new_first))
            new_offsets |= {offset: new_first + offset - first for offset in range(first, stop)}
            new_first += stop - first
    return OffsetMap(ranges), new_offsets


def random_history(random):
    firsts = random.sample(range(END), 4)
    closings = [LetterEvent(random.choice((LetterEventKind.RESENT, LetterEventKind.DISCARDED)), one, one + random.randint(1, 5)) for one in firsts]
    return random.sample([*closings, LetterEvent(LetterEventKind.COPY_SEEN, random.randrange(END))], 5)


def jobs_in_runs(progress):
    return {(offset, run.deliveries, run.due_ms) for run in progress.runs for offset in range(run.first, run.stop)}


def single_events(progress):
    """The history in its order, with one event for each letter."""
    events = []
    for event in progress.history:
        is_id = event.kind == LetterEventKind.COPY_SEEN
        events += [(event.kind, one) for one in ([event.first] if is_id else range(event.first, event.stop))]
    return events


def test_a_range_gets_the_new_offsets_of_its_records(random):
    for _ in range(examples(2000)):
        offsets, new_offsets = random_map(random)
        first, stop = sorted(random.sample(range(END + 1), 2))
        parts = [range(*part) for part in offsets.parts(first, stop)]
        assert [offset for part in parts for offset in part] == [new_offsets[one] for one in range(first, stop) if one in new_offsets]
        assert all(parts)


def test_jobs_and_closed_letters_move_with_their_records(random):
    for _ in range(examples(2000)):
        offsets, new_offsets = random_map(random)
        before = random_position(random)
        before.history = random_history(random)
        end_offset = random.randrange(2 * END)
        after = moved(before, offsets, end_offset)
        jobs = {(new_offsets[offset], *state) for offset, *state in jobs_in_runs(before) if offset in new_offsets}
        assert jobs_in_runs(after) == {job for job in jobs if job[0] < end_offset}
        events = [(kind, one if kind == LetterEventKind.COPY_SEEN else new_offsets.get(one)) for kind, one in single_events(before)]
        assert single_events(after) == [event for event in events if event[1] is not None]
        assert (after.end_offset, after.totals) == (end_offset, before.totals)
        checked(after.pack())


def test_a_moved_run_keeps_all_other_fields():
    runs = RunTable()
    runs.put(Run(1, 3, deliveries=2, due_ms=500, ending=1, failure="KeyError"))
    runs.put(Run(3, 4, deliveries=5, cause=1))
    after = moved(Progress(4, runs), OffsetMap([MappedRange(2, 4, 12)]), 14)
    assert list(after.runs) == [Run(12, 13, deliveries=2, due_ms=500, ending=1, failure="KeyError"), Run(13, 14, deliveries=5, cause=1)]
