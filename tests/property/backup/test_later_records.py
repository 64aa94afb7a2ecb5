"""The choice of the later records that a restore keeps, against a plain model."""

from random import Random

import pytest

from broker.partition.cleaning.compaction import batches_of
from broker.restores.copy.selecting import Markers, Selection, select, transactional
from chronik._kafka.records.batch import CODEC_MASK, CONTROL_BIT, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch, rebuilt
from chronik._kafka.records.control import Marker, marker_batch, read_marker
from chronik._kafka.records.reader import Record, read_batch
from tests.support.examples import examples

SPAN = range(40, 60)


def random_log(random):
    """The batches, the records that stay, and whether each marker must commit."""
    batches, kept, commits, opened, offset = [], [], {}, {}, 0
    for _ in range(random.randint(1, 30)):
        producer_id = random.choice([-1, -1, 1, 2])
        if producer_id > 0 and random.random() < 0.4:
            time_ms, commit = random.randint(30, 70), random.random() < 0.7
            batches.append(offset.to_bytes(8) + marker_batch(Marker(producer_id, 0, 0, commit), time_ms)[8:])
            records = opened.pop(producer_id, [])
            kept += [] if time_ms in SPAN else records
            commits[offset] = commit and time_ms not in SPAN
            offset += 1
            continue
        records = [Record(offset + place, random.randint(30, 70), b"key", random.randbytes(3), ()) for place in range(random.randint(1, 4))]
        batch = build_batch(records, random.randrange(5), (producer_id, 0, 0), offset, attributes=TRANSACTIONAL_BIT if producer_id > 0 else 0)
        batches.append(rebuilt(batch, batch[22] & CODEC_MASK, batch[61:], -1) if random.random() < 0.2 else batch)
        if producer_id > 0:
            opened.setdefault(producer_id, []).extend(records)
        else:
            kept += [record for record in records if record.timestamp not in SPAN]
        offset += len(records)
    kept += [record for records in opened.values() for record in records]
    return b"".join(batches), sorted(kept), commits


@pytest.mark.parametrize("seed", range(examples(200)))
def test_records_count_by_their_own_time_and_transactions_by_their_marker(seed):
    random = Random(seed)
    log, kept, commits = random_log(random)
    shift = random.choice([0, 1000])
    markers = Markers(0, SPAN, ())
    markers.note(log)
    markers.note(log)  # what was read ahead is read again
    skipped = {batch.base_offset for batch in transactional(log) if markers.is_skipped(batch)}

    selected = bytes(select(log, Selection(0, SPAN, skipped, shift)))

    found, ends = [], {}
    for batch in batches_of(selected, 0):
        data = selected[batch.start : batch.end]
        if batch.attributes & CONTROL_BIT:
            ends[batch.base_offset - shift] = read_marker(data).commit
        else:
            found += [record._replace(offset=record.offset - shift, headers=tuple(record.headers)) for record in read_batch(data)]
    assert (found, ends) == (kept, commits)


def test_a_commit_that_was_decided_before_the_backup_is_never_skipped():
    log = b"".join(offset.to_bytes(8) + marker_batch(Marker(1, 0, 0, True), SPAN.start)[8:] for offset in (0, 1))
    markers = Markers(0, SPAN, decided=[1])
    markers.note(log)
    assert [markers.is_skipped(batch) for batch in transactional(log)] == [False, True]
