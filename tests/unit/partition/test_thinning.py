"""The pure parts of thinning, against plain models."""

from random import Random

import pytest

from broker.partition.cleaning.compaction import batches_of
from broker.partition.cleaning.thinning import File, Thinning, next_rewrite
from broker.partition.kept import Kept
from broker.partition.state import StateEncoder, decode_command, decode_state, empty_state, encode_command
from chronik._kafka.records.batch import ATTRIBUTES_POSITION, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch, seal
from chronik._kafka.records.control import Marker, marker_batch
from chronik._kafka.records.reader import Record
from tests.support.restored import committed_of

pytestmark = [pytest.mark.area("jobs", "backup"), pytest.mark.medium]

MIB = 1 << 20


def keeping(offsets, end_offset):
    return Kept.of(1, end_offset, [bound for offset in sorted(offsets) for bound in (offset, offset + 1)])


@pytest.mark.parametrize("seed", range(20))
def test_kept_offsets_behave_like_a_set(seed):
    random = Random(seed)
    bounds = sorted(random.sample(range(41), 2 * random.randrange(8)))
    model = {offset for first, stop in zip([*bounds[::2], 40], [*bounds[1::2], 50], strict=True) for offset in range(first, stop)}
    kept = decode_command(encode_command(Kept.of(3, 40, bounds)))
    assert decode_state(StateEncoder().encode(empty_state()._replace(kept=kept))).kept == kept
    assert kept.deleted_end == max(set(range(50)) - model, default=-1) + 1
    for _ in range(100):
        first, stop = random.choices(range(50), k=2)
        expected = sorted(model.intersection(range(first, stop)))
        assert [offset for one in kept.ranges(first, stop) for offset in range(*one)] == expected
        assert kept.count(first, stop) == len(expected)


def transactions(random):
    """Batches of one offset each, from three producers."""
    batches = []
    for producer in random.choices(range(3), k=200):
        batch = build_batch([Record(0, 1, None, b"v")], producer=(producer, 0, 0))
        batch[ATTRIBUTES_POSITION + 1] |= TRANSACTIONAL_BIT
        seal(batch)
        batches.append(batch)
        if random.random() < 0.6:
            batches.append(marker_batch(Marker(producer, 0, 0, random.random() < 0.9), 1))
    return [offset.to_bytes(8) + bytes(batch[8:]) for offset, batch in enumerate(batches)]


def thinned(batches, kept, producers):
    thinning = Thinning(kept, producers)
    for batch in batches:
        thinning.collect(batch)
    return [bytes(thinning.clean(batch)) for batch in batches]


@pytest.mark.parametrize("seed", range(20))
def test_no_transaction_changes_its_outcome_for_a_copy_that_began_before_the_thinning(seed):
    random = Random(seed)
    batches = transactions(random)
    offsets = set(random.sample(range(len(batches)), 20))
    kept = keeping(offsets, len(batches))
    after = thinned(batches[:150], kept, {}) + thinned(batches[150:], kept, {})
    committed = dict(committed_of(batches)).keys()
    assert sum(map(bool, after)) < len(batches) / 4
    for copied in range(0, len(batches), 7):
        visible = dict(committed_of(filter(None, batches[:copied] + after[copied:]))).keys()
        assert committed & offsets <= visible <= committed


def test_an_active_producer_stays_known_by_an_empty_batch():
    (left,) = thinned(transactions(Random(0))[:1], keeping([], 1), {producer: [0] for producer in range(3)})
    assert [batch.record_count for batch in batches_of(left, 0)] == [0]


def test_a_year_leaves_few_files_and_copies_each_batch_a_few_times():
    """Every six hours, a segment expires of which one job in a thousand waits."""
    segments = 4 * 365
    kept = keeping(range(0, 1000 * segments, 1000), 1000 * segments)
    files = []
    written = 0
    for number in range(segments):
        files.append(File(1000 * number, 1000 * (number + 1), 100 * MIB, None))
        while chosen := next_rewrite(files, kept, 64 * MIB):
            offsets = files[chosen[0]].first_offset, files[chosen[-1]].end_offset
            jobs = kept.count(*offsets)
            files[chosen.start : chosen.stop] = [File(*offsets, jobs * MIB // 10, jobs)]
            written += jobs
    assert len(files) < 12
    assert written < 10 * segments


def test_a_large_file_is_written_again_when_half_of_its_jobs_are_finished():
    file = File(0, 1000, 50 * MIB, 100)
    assert [file.is_due(keeping(range(left), 1000)) for left in (100, 51, 50)] == [False, False, True]
