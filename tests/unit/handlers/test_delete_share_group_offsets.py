"""DeleteShareGroupOffsets, and DeleteGroups for a share group."""

import pytest

from broker.metadata.operations.operations import ConfigChange, SetConfigs
from broker.settings.broker import KEEP_DELETED
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.delete_groups import DeleteGroupsRequest
from chronik._kafka.protocol._generated.delete_share_group_offsets import DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic
from chronik._kafka.security.acls import Operation, Resource
from chronik._kafka.sharing import Verdict
from tests.unit.shares.bench import Bench

pytestmark = pytest.mark.area("jobs")

RIGHTS = [({"group_id": "g", "topics": [{"topic_name": "events"}]}, [(Operation.DELETE, Resource.GROUP), (Operation.READ, Resource.TOPIC)])]


def delete_offsets(bench):
    response = bench.call(DeleteShareGroupOffsetsRequest(group_id="g", topics=[DeleteShareGroupOffsetsRequestTopic(topic_name="jobs")]))
    return response.error_code or response.responses[0].error_code


def delete_group(bench):
    return bench.call(DeleteGroupsRequest(groups_names=["g"])).results[0].error_code


@pytest.mark.parametrize(("delete", "again"), [(delete_offsets, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), (delete_group, ErrorCode.GROUP_ID_NOT_FOUND)])
def test_the_partitions_forget_the_group(delete, again):
    bench = Bench()
    bench.produce()
    member = bench.join()
    member.fetch()
    member.acknowledge((0, 0, Verdict.ACCEPT))
    assert delete(bench) == ErrorCode.NON_EMPTY_GROUP
    bench.beat("a", -1)
    assert [delete(bench), delete(bench)] == [0, again]
    assert not member.fetch(), "a former member does not bring the state back"
    assert bench.partition().shares.groups == {} and bench.positions() == []
    assert bench.join().fetch() == {0: 1}


def test_a_topic_that_can_be_restored_forgets_the_group_too():
    bench = Bench()
    keep = SetConfigs(4, "", (ConfigChange(KEEP_DELETED, "600000"),))
    bench.process.begin(bench.process.node.base.controller.submit(keep, 5_000))
    partition = bench.partition()
    bench.join().fetch()
    bench.beat("a", -1)
    bench.cluster.administrator.delete("jobs", bench.topic_id, lambda: None)
    bench.wait(3000)
    assert bench.process.image.trash and partition.shares.groups
    assert not delete_group(bench) and not partition.shares.groups
