"""Streams groups (KIP-1071) on three replicas in memory. The topology has two tasks with state."""

from functools import partial

import pytest

from broker.coordinator.groups.streams.group import StreamsGroup
from broker.coordinator.groups.streams.heartbeat import Caller, copies_of, heartbeat
from broker.coordinator.groups.streams.member import Copy, Role
from broker.coordinator.groups.streams.topology import StatusCode
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.streams_group_heartbeat import Endpoint
from tests.unit.coordinator.consumers import Consumers
from tests.unit.coordinator.support import Answer
from tests.unit.coordinator.topologies import heartbeat_request, part, topology

A0, A1, S0, S1 = (Copy(role, ("0", number)) for role in (Role.ACTIVE, Role.STANDBY) for number in range(2))


class Streams(Consumers):
    def __init__(self):
        super().__init__()
        self.settings.update({"group.streams.assignment.interval.ms": 0, "group.streams.initial.rebalance.delay.ms": 0})
        self.set_topics(t=2, c=2)

    def send(self, member, epoch=0, version=1, **fields):
        """The error or the response."""
        answer, body = Answer(), heartbeat_request(member, epoch, topology(part("t", stores="c")), **fields)
        self.machine.managed.run(StreamsGroup, "g", partial(heartbeat, Caller("", "", version), body), answer, answer.fail, epoch == 0)
        self.clock.turn()
        return answer.failed or answer.value.response

    def ask(self, *arguments, **fields):
        response = self.send(*arguments, **fields)
        return response.member_epoch, copies_of(response)

    def statuses(self, *arguments, **fields):
        return [one.status_code for one in self.send(*arguments, **fields).status]

    def hand_over(self):
        assert [self.ask("a"), self.ask("b"), self.ask("a", 2)] == [(2, {A0, A1}), (3, set()), (2, {A0})]


@pytest.fixture
def groups():
    return Streams()


def test_a_task_moves_after_its_owner_has_given_it_up_also_across_a_failover(groups):
    groups.hand_over()
    groups.restart(1)
    groups.fail_over(1)
    assert (groups.ask("b", 3), groups.group.state_name()) == ((3, None), "Reconciling")
    assert groups.ask("a", 2, owned={A0}) == groups.ask("a", 2, owned={A0}) == (3, {A0})
    assert groups.send("a", 2, owned={A0, A1}) == ErrorCode.FENCED_MEMBER_EPOCH
    assert (groups.ask("b", 3), groups.group.state_name()) == ((3, {A1}), "Stable")
    end = groups.end_offset
    assert (groups.send("b", 3).heartbeat_interval_ms, groups.end_offset) == (5000, end)


def test_standby_copies_follow_the_setting_and_are_promoted_in_one_step(groups):
    groups.hand_over()
    groups.settings["group.streams.num.standby.replicas"] = 1
    assert [groups.ask("a", 2, owned={A0}), groups.ask("b", 3)] == [(4, {A0, S1}), (4, {A1, S0})]
    groups.send("a", -1)
    assert groups.ask("b", 4) == (5, {A0, A1})


def test_a_member_that_keeps_a_revoked_task_is_removed(groups):
    groups.hand_over()
    groups.clock.advance(21_000)
    assert (groups.send("a", 2), groups.ask("b", 3)) == (ErrorCode.UNKNOWN_MEMBER_ID, (4, {A0, A1}))


def test_an_older_epoch_commits_only_for_tasks_held_since(groups):
    groups.hand_over()
    groups.send("a", 2, owned={A0})
    groups.group.check_commit(2, "a", None, True, {("t", 0): None})
    with pytest.raises(KafkaError) as refused:
        groups.group.check_commit(2, "a", None, True, {("t", 1): None})
    assert refused.value.code == ErrorCode.STALE_MEMBER_EPOCH


def test_a_static_member_gets_its_tasks_back(groups):
    same = {"instance_id": "i", "process_id": "p"}
    groups.send("a", **same)
    assert groups.send("b", **same) == ErrorCode.UNRELEASED_INSTANCE_ID
    groups.send("a", -2, **same)
    assert (groups.ask("b", **same), groups.send("a", 2, **same)) == ((2, {A0, A1}), ErrorCode.FENCED_INSTANCE_ID)


def test_only_an_empty_group_changes_its_topology(groups):
    groups.send("a")
    assert groups.send("b", topology=topology(part("c"))) == ErrorCode.STREAMS_INVALID_TOPOLOGY_EPOCH
    groups.send("a", -1)
    assert groups.ask("b", topology=topology(part("c"))) == (4, {A0, A1})


def test_a_shutdown_lasts_until_the_group_is_empty(groups):
    groups.hand_over()
    groups.send("a", -1, shutdown_application=True)
    assert groups.statuses("b", 3) == [StatusCode.SHUTDOWN_APPLICATION]
    groups.send("b", -1)
    assert groups.statuses("c") == []


def test_initial_delay_missing_tags_and_size_limit(groups):
    groups.settings.update({"group.streams.initial.rebalance.delay.ms": 3000, "group.streams.rack.aware.assignment.tags": ("zone",)})
    assert groups.statuses("a") == [StatusCode.ASSIGNMENT_DELAYED, StatusCode.MISSING_CLIENT_TAGS]
    assert groups.statuses("b", version=0) == [StatusCode.ASSIGNMENT_DELAYED]
    groups.settings["group.streams.max.size"] = 2
    assert groups.send("c") == ErrorCode.GROUP_MAX_SIZE_REACHED
    groups.clock.advance(3000)
    assert [groups.ask("a", 1), groups.ask("b", 1)] == [(3, {A0}), (3, {A1})]


def test_a_deleted_topic_takes_the_tasks_away(groups):
    groups.send("a")
    groups.set_topics(c=2)
    assert (groups.ask("a", 2), groups.statuses("a", 2), groups.group.state_name()) == ((2, set()), [StatusCode.MISSING_SOURCE_TOPICS], "NotReady")


def test_endpoints_are_sent_when_they_differ_from_the_clients(groups):
    def table(response):
        return {one.user_endpoint.host: [topic.partitions for topic in one.active_partitions] for one in response.partitions_by_user_endpoint}

    first = groups.send("a", user_endpoint=Endpoint(host="x", port=1))
    assert table(first) == {"x": [[0, 1]]}
    groups.fail_over(1)
    assert groups.send("a", 2, endpoint_information_epoch=first.endpoint_information_epoch).partitions_by_user_endpoint is None
    groups.send("b", user_endpoint=Endpoint(host="y", port=1))
    assert table(groups.send("a", 2, endpoint_information_epoch=first.endpoint_information_epoch)) == {"x": [[0]], "y": []}


def test_a_standby_copy_waits_until_no_other_thread_of_its_process_runs_the_task(groups):
    groups.settings["group.streams.num.standby.replicas"] = 1
    assert groups.ask("a", process_id="p") == (2, {A0, A1})
    groups.send("b", process_id="p")
    groups.send("c", process_id="q")
    assert (groups.ask("b", 3), groups.group.members["b"].target) == ((4, set()), {S1})
    groups.send("a", 2, owned={A0})
    assert groups.ask("b", 4) == (4, {S1})
