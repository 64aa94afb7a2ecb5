"""Where groups and queues resume after `backup restore --keep-later`. In each example, the backup has the offsets 0 to 9."""

from random import Random

import msgspec
import pytest

from broker.backup.saved.positions import Committed, SavedGroup
from broker.metadata.records import Seam
from broker.partition.run_table import RunTable
from broker.partition.runs import Run
from broker.partition.shares import LetterEvent, LetterEventKind, Progress
from broker.restores.groups.translating import Translation, carried_over
from broker.restores.plan.seams import expected_shift
from broker.settings.share_groups import LETTERS

pytestmark = pytest.mark.area("jobs")

PLACE = ("orders", 0)
CONTINUED = Seam(cut_offset=10, start_offset=10, aligned=True, returned_end=0)
"""The present topic is the one of the backup, and has lost nothing."""
TRIMMED = Seam(cut_offset=10, start_offset=10, aligned=True, returned_end=6)
"""Its records below 6 were deleted, and come back."""
THINNED = Seam(cut_offset=10, start_offset=10, aligned=True, returned_end=0, thinned_end=6)
"""Below 6, retention has deleted what no queue held."""
EMPTIED = Seam(cut_offset=10, start_offset=15, aligned=True, returned_end=10)
"""Its records below 15 were deleted, so the offsets 10 to 14 stay empty."""
RECREATED = Seam(cut_offset=10, start_offset=0, aligned=False, returned_end=10)
"""It was deleted and created again, so all of its records move up by 10."""
FORKED = Seam(cut_offset=10, start_offset=4, aligned=False, returned_end=10)
"""An earlier restore has replaced it with the offsets below 4, so its records from there on move up by 6."""


def translation_of(seam):
    return Translation(seam, expected_shift(seam))


def consumer(offset, metadata="", name="billing"):
    return SavedGroup(name, {PLACE: Committed(offset, metadata)})


def queue(end_offset, *unfinished):
    runs = RunTable()
    for run in unfinished:
        runs.put(run)
    return SavedGroup("billing", queue_topics={"orders": 1}, queues={PLACE: Progress(end_offset, runs)})


def resumed(then, now, seam):
    (group,) = carried_over([then] if then else [], [now], [translation_of(seam)])
    return group


def jobs_of(group):
    progress = group.queues[PLACE]
    return progress.end_offset, list(progress.runs)


@pytest.mark.parametrize(
    ("seam", "then", "now", "expected"),
    [
        (CONTINUED, 3, 7, 7),
        (CONTINUED, 3, 14, 14),
        (CONTINUED, 7, 3, 3),
        (TRIMMED, 5, 14, 5),
        (TRIMMED, 6, 14, 14),
        (TRIMMED, 5, 2, 2),
        (TRIMMED, None, 14, 14),
        (THINNED, 5, 14, 5),
        (EMPTIED, 10, 12, 10),
        (EMPTIED, 10, 15, 15),
        (RECREATED, 10, 0, 10),
        (RECREATED, 10, 3, 13),
        (RECREATED, 9, 3, 9),
        (RECREATED, None, 3, 13),
        (FORKED, 10, 2, 10),
        (FORKED, None, 2, 2),
        (FORKED, 10, 5, 11),
    ],
)
def test_a_consumer_group_returns_only_to_records_that_come_back_unread(seam, then, now, expected):
    saved = None if then is None else consumer(then)
    assert resumed(saved, consumer(now), seam).offsets[PLACE].offset == expected


def test_the_metadata_belongs_to_the_position_that_counts():
    assert resumed(consumer(9, "then"), consumer(3, "now"), RECREATED) == consumer(9, "then")
    assert resumed(consumer(10, "then"), consumer(3, "now"), RECREATED) == consumer(13, "now")


def test_unfinished_jobs_move_with_their_records_and_keep_attempts_and_delays():
    now = queue(6, Run(1, 3, deliveries=2, due_ms=500, failure="ConnectionError"), Run(5, 6))
    moved = [Run(11, 13, deliveries=2, due_ms=500, failure="ConnectionError"), Run(15, 16)]
    assert jobs_of(resumed(queue(10), now, RECREATED)) == (16, moved)


def test_a_run_across_the_seam_is_split():
    now = queue(8, Run(2, 6, deliveries=1))
    assert jobs_of(resumed(None, now, FORKED)) == (14, [Run(2, 4, deliveries=1), Run(10, 12, deliveries=1)])


def test_jobs_that_the_backup_has_finished_do_not_run_again_after_a_fork():
    assert jobs_of(resumed(queue(10), queue(8, Run(2, 6)), FORKED)) == (14, [Run(10, 12)])


def test_jobs_whose_records_are_gone_are_dropped():
    assert jobs_of(resumed(queue(10), queue(20, Run(8, 17)), EMPTIED)) == (20, [Run(8, 10), Run(15, 17)])


@pytest.mark.parametrize(("seam", "returns"), [(CONTINUED, False), (THINNED, False), (TRIMMED, True), (RECREATED, True)])
def test_a_queue_returns_only_if_a_job_comes_back_that_was_unfinished(seam, returns):
    then = queue(9, Run(5, 6, deliveries=3))
    now = queue(14, Run(12, 13))
    assert jobs_of(resumed(then, now, seam)) == jobs_of(then if returns else now)


@pytest.mark.parametrize("seam", [CONTINUED, EMPTIED, RECREATED, FORKED])
def test_each_kept_record_is_unfinished_exactly_if_it_was_before(seam):
    random = Random(1)
    for _ in range(200):
        end_offset = random.randrange(30)
        bounds = sorted(random.sample(range(end_offset + 1), random.randrange(end_offset + 2)))
        runs = [Run(first, stop, deliveries=first + 1) for first, stop in zip(bounds[::2], bounds[1::2], strict=False)]
        before = queue(end_offset, *runs)
        after = resumed(random.choice([None, queue(10)]), before, seam)
        for offset in range(seam.start_offset, 35):
            assert failures_at(after, offset + expected_shift(seam)) == failures_at(before, offset), (runs, offset)


def failures_at(group, offset):
    """The failed deliveries of an unfinished job, and None for a finished one."""
    end_offset, runs = jobs_of(group)
    if offset >= end_offset:
        return 0
    return next((run.deliveries for run in runs if run.first <= offset < run.stop), None)


def test_each_partition_has_its_own_translation():
    now = SavedGroup("billing", {("orders", 0): Committed(12, ""), ("orders", 1): Committed(12, "")})
    (group,) = carried_over([], [now], [translation_of(CONTINUED), translation_of(RECREATED)])
    assert [one.offset for one in group.offsets.values()] == [12, 22]


def test_groups_that_only_one_side_has_stay():
    groups = carried_over([consumer(4, name="old")], [consumer(3, name="new")], [translation_of(RECREATED)])
    assert groups == [consumer(13, name="new"), consumer(4, name="old")]


def test_a_group_that_has_changed_its_kind_keeps_nothing_of_the_backup():
    assert resumed(queue(4), consumer(3), RECREATED) == consumer(13)
    as_queue = resumed(consumer(4), queue(3), RECREATED)
    assert (as_queue.offsets, jobs_of(as_queue)) == ({}, (13, []))


@pytest.mark.parametrize(("name", "returned"), [("billing", Run(5, 6, due_ms=900)), (LETTERS, Run(5, 6, failure="label"))])
def test_delayed_jobs_and_open_letters_come_back_without_the_later_ones_that_are_finished(name, returned):
    then, now = queue(10, returned), queue(4, Run(1, 2, deliveries=2))
    then.name = now.name = name
    assert jobs_of(resumed(then, now, RECREATED)) == (14, [returned, Run(11, 12, deliveries=2)])


def test_closed_letters_and_deduplication_ids_move_with_their_records():
    then, now = queue(10), queue(6)
    then.queues[PLACE].history = [LetterEvent(LetterEventKind.RESENT, 2, 3)]
    now.queues[PLACE].history = [LetterEvent(LetterEventKind.DISCARDED, 1, 3), LetterEvent(LetterEventKind.COPY_SEEN, 5)]
    assert [msgspec.structs.astuple(one) for one in resumed(then, now, RECREATED).queues[PLACE].history] == [(1, 2, 3), (2, 11, 13), (0, 5, 0)]
