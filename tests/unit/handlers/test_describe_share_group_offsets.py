"""DescribeShareGroupOffsets (KIP-1226), and the lag in metrics."""

import pytest

from chronik._kafka.security.acls import Operation, Resource
from chronik._kafka.sharing import Verdict
from tests.unit.shares.bench import Bench

pytestmark = pytest.mark.area("jobs")

_BODY = {"groups": [{"group_id": "g", "topics": [{"topic_name": "events", "partitions": [0]}]}]}
RIGHTS = [(_BODY, [(Operation.DESCRIBE, Resource.GROUP), (Operation.DESCRIBE, Resource.TOPIC)])]


def test_lag_counts_unfinished_records():
    bench = Bench(partitions=2)
    bench.produce(10)
    member = bench.join()
    member.fetch()
    member.acknowledge((0, 1, Verdict.ACCEPT), (3, 8, Verdict.ACCEPT))
    bench.produce(5)
    assert bench.positions() == [(2, 7), (-1, -1)]
    bench.process.begin(bench.process.member.consumer_lag.refresh())
    bench.wait(100)
    assert bench.process.member.consumer_lag.groups["g"].lag == 7
