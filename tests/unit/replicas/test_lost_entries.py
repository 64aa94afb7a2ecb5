"""The file of commit marks, and the files with entries that a leader lacks."""

import json
from random import Random

import pytest

from broker.replicas.commit_marks import apply_marks, decode_marks, encode_marks
from broker.replicas.lost_entries import RECORDS, TRANSACTIONAL, _Export
from chronik._formats.json_records import from_json
from chronik._kafka.records.batch import CONTROL_BIT, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.support.examples import examples
from tests.unit.wal.helpers import add, flush, new_store
from wal.entry import Entry, EntryKind, GroupId
from wal.filesystem import read_file


@pytest.mark.parametrize("seed", range(examples(50)))
def test_marks_are_read_back_and_damage_is_noticed(seed):
    random = Random(seed)
    marks = {GroupId(random.randbytes(20)): (random.getrandbits(63), random.getrandbits(31)) for _ in range(random.randrange(4))}
    data = encode_marks(marks)
    assert decode_marks(data) == marks
    flipped = bytearray(data)
    flipped[random.randrange(len(data))] ^= 1 << random.randrange(8)
    for damaged in (bytes(flipped), data[: random.randrange(len(data))], data + b"\0"):
        with pytest.raises(ValueError, match="damaged"):
            decode_marks(damaged)


def test_a_mark_counts_only_for_the_entry_that_it_names():
    _, store, log = new_store()
    add(log)
    add(log)
    flush(store)
    for index, term in ((1, log.last_term + 1), (3, log.last_term)):
        apply_marks({log.group_id: (index, term)}, store.groups)
    assert log.committed_index == 0
    apply_marks({log.group_id: (1, log.last_term)}, store.groups)
    assert log.committed_index == 1


def test_saved_records_can_be_produced_again_and_transactions_stand_apart():
    fs, _, log = new_store()
    record = Record(0, 5, b"\xff", None, (("trace", b"1"),))
    batches = [bytearray(build_batch([record])) for _ in range(3)]
    batches[1][22] |= TRANSACTIONAL_BIT
    batches[2][22] |= TRANSACTIONAL_BIT | CONTROL_BIT
    for _attempt in range(2):
        export = _Export(fs, "/d/lost", log)
        export.add([Entry(1, 1, EntryKind.NOOP, (), 0, 0), Entry(1, 2, EntryKind.DATA, batches, 0, 0)])
    assert (export.changes, export.records) == (1, 2)
    for name in (RECORDS, TRANSACTIONAL):
        assert from_json(json.loads(read_file(fs, f"/d/lost/{name}")), 0) == record
