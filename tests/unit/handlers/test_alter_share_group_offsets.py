"""AlterShareGroupOffsets (KIP-932)."""

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import alter_share_group_offsets as messages
from chronik._kafka.security.acls import Operation, Resource
from chronik._kafka.sharing import Verdict
from tests.unit.shares.bench import Bench

_BODY = {"group_id": "g", "topics": [{"topic_name": "events", "partitions": [{"partition_index": 0}]}]}
RIGHTS = [(_BODY, [(Operation.READ, Resource.GROUP), (Operation.READ, Resource.TOPIC)])]


def alter(bench, offset, index=0):
    part = messages.AlterShareGroupOffsetsRequestPartition(partition_index=index, start_offset=offset)
    topic = messages.AlterShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=[part])
    response = bench.call(messages.AlterShareGroupOffsetsRequest(group_id="g", topics=[topic]))
    return response.error_code or response.responses[0].partitions[0].error_code


def test_a_new_or_empty_group_begins_at_the_offset():
    bench = Bench()
    bench.produce(4)
    assert [alter(bench, 2), alter(bench, -1), alter(bench, 0, 5)] == [0, ErrorCode.INVALID_REQUEST, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    member = bench.join()
    assert member.fetch() == {2: 1, 3: 1}
    member.acknowledge((2, 3, Verdict.ACCEPT, Verdict.RELEASE))
    assert alter(bench, 1) == ErrorCode.NON_EMPTY_GROUP
    bench.beat("a", -1)
    assert not alter(bench, 1)
    bench.restart()
    assert bench.join().fetch() == {1: 1, 2: 1, 3: 1}
