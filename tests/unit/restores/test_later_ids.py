"""Later records keep their ids when a restore gives them other offsets."""

import pytest

from broker.restores.copy.selecting import Selection, select
from chronik._jobs.record_ids import ID_HEADER, id_of
from chronik._kafka.records.batch import HEADER
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, read_batches

pytestmark = pytest.mark.area("jobs")

HEADERS = [(), (("a", None),), ((ID_HEADER, b"own"),), ((ID_HEADER, b""),), (("many", b"x"),) * 63]
RECORDS = [Record(0, 1000 + place, None if place % 2 else b"k", b"v" * 40 * place, headers) for place, headers in enumerate(HEADERS)]


@pytest.mark.parametrize("codec", range(5))
def test_shifted_records_keep_their_ids_and_their_content(codec):
    batch = bytes(build_batch(RECORDS, codec, producer=(7, 1, 20), base_offset=3))
    shifted = select(batch, Selection(0, range(1001, 1002), (), 100, ("orders", 2)))
    before = [record for record in read_batches(batch) if record.timestamp != 1001]
    for old, new in zip(before, read_batches(shifted), strict=True):
        assert id_of(new, "orders", 2) == id_of(old, "orders", 2)
        assert new._replace(offset=new.offset - 100, headers=new.headers[: len(old.headers)]) == old
    assert HEADER.unpack_from(shifted)[5:-1] == HEADER.unpack_from(batch)[5:-1]


def test_records_that_keep_their_offsets_are_not_changed():
    batch = bytes(build_batch(RECORDS))
    assert select(batch, Selection(0, range(0), (), 0, ("orders", 2))) == batch
