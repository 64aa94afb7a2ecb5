"""A worker rejects the jobs that it cannot read, and only those."""

import pytest

from chronik._kafka.client.sharing.session import _jobs
from chronik._kafka.protocol._generated.share_fetch import AcquiredRecords, PartitionData
from chronik._kafka.records.batch import HEADER_BYTES
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.compression import Codec
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict


def batch_at(offset, codec=Codec.NONE):
    batch = bytearray(build_batch([Record(0, 0, None, b"job %d" % offset * 20)], codec))
    batch[:8] = offset.to_bytes(8)
    return batch


@pytest.mark.parametrize("codec", [Codec.NONE, Codec.GZIP])
def test_the_jobs_after_an_unreadable_batch_are_handled(codec):
    unreadable = batch_at(1, codec)
    unreadable[HEADER_BYTES : HEADER_BYTES + 2] = b"\xfe\x7f"
    acquired = [AcquiredRecords(first_offset=0, last_offset=2, delivery_count=1)]
    result = PartitionData(records=b"".join((batch_at(0), unreadable, batch_at(2))), acquired_records=acquired)
    jobs = [(job.record.value, job.verdict) for job in _jobs(None, result)]
    assert jobs == [(b"job 0" * 20, Verdict.RENEW), (None, Verdict.REJECT), (b"job 2" * 20, Verdict.RENEW)]
