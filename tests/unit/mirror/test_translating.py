"""A revert translates a position in several attempts. The result is compared with plain sets of jobs."""

from random import Random

import pytest

from broker.metadata.mirrors import Cursor
from broker.mirror.translating import Passage, add_range, translated
from broker.partition.positions import MappedRange, checked
from broker.partition.run_table import RunTable
from broker.partition.runs import Run
from broker.partition.shares import LetterEvent, LetterEventKind, Progress
from tests.support.examples import examples
from tests.unit.shares.test_positions import END, jobs_of, random_position

pytestmark = pytest.mark.area("jobs")


def attempt(random, promoted_end, before, places):
    """Pass some more offsets. `places` has the source's offset for each record that goes back."""
    stop = random.randint(before.own, END)
    passed = [offset for offset in range(before.own, stop) if offset in places]
    ranges = []
    for offset in passed:
        add_range(ranges, MappedRange(offset, offset + 1, places[offset]))
    return Passage(promoted_end, before, Cursor(stop, before.source + len(passed), before.sent + len(passed)), ranges)


def test_each_job_keeps_its_state_through_gaps_and_repeated_attempts():
    random = Random(1)
    for _ in range(examples(1000)):
        ours = random_position(random)
        closed = set(range(ours.end_offset)) - jobs_of(ours).keys()
        ours.history = [LetterEvent(LetterEventKind.DISCARDED, offset, offset + 1) for offset in sorted(closed)]
        promoted_end = random.randrange(END)
        gaps = random.choice((0, 0.1, 0.5))
        records = [offset for offset in range(END) if offset < promoted_end or random.random() >= gaps]
        places = {offset: place for place, offset in enumerate(records)}
        theirs = random.choice((None, Progress(random.randint(0, promoted_end))))
        cursor = Cursor(promoted_end, promoted_end)
        while cursor.own < END:
            passage = attempt(random, promoted_end, cursor, places)
            theirs = checked(translated(ours, theirs, passage).pack()).unpack()
            if random.random() < 0.7:  # otherwise the node dies before it stores the cursor
                cursor = passage.after
        expected = {places[offset]: job for offset, job in jobs_of(ours).items() if offset in places}
        assert {offset: job for offset, job in jobs_of(theirs).items() if offset < len(records)} == expected
        assert theirs.end_offset <= len(records)
        assert sorted(event.first for event in theirs.history) == sorted(places[offset] for offset in closed & places.keys())


def test_a_job_that_waits_for_its_letter_gets_another_attempt():
    runs = RunTable()
    runs.put(Run(1, 2, deliveries=5, cause=1))
    cursor = Cursor(3, 3)
    assert list(translated(Progress(3, runs), None, Passage(3, cursor, cursor)).runs) == [Run(1, 2, deliveries=5)]


def test_records_that_only_the_source_has_stay_unread_behind_an_unfinished_job_and_in_an_index():
    delayed = RunTable()
    delayed.put(Run(0, 1, due_ms=500))
    first = Passage(3, Cursor(3, 3), Cursor(5, 9, 2), [MappedRange(3, 5, 7)])
    second = Passage(3, first.after, Cursor(6, 10, 3), [MappedRange(5, 6, 9)])
    for ours, letters, end_offset in ((Progress(6, delayed), False, 3), (Progress(6), True, 3), (Progress(6), False, 10)):
        theirs = translated(ours, translated(ours, None, first, letters), second, letters)
        assert (theirs.end_offset, list(theirs.runs)) == (end_offset, list(ours.runs))
