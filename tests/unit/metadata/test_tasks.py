"""Tasks in `__meta`: plans that are out of date, progress, cancelling, and versions that do not know them."""

from __future__ import annotations

from broker.metadata.builder import ENDED_TASKS_KEPT, image_records
from broker.metadata.levels import TASKS
from broker.metadata.operations.draft import ControllerPolicy
from broker.metadata.operations.operations import (
    BeginMoves,
    CancelTask,
    CreateTopics,
    EndTask,
    LimitTask,
    NewTopic,
    StartTask,
    UnregisterBroker,
)
from broker.metadata.planning.balance import plan_without
from broker.metadata.records import encode_records
from broker.metadata.tasks import DECOMMISSION, DONE, REASSIGN, REPLACE, RESTART, limited_copies, progress_of
from chronik._kafka.errors import ErrorCode
from tests.unit.metadata.clusters import TOPIC, cluster, moves, register, settle
from tests.unit.metadata.support import Replica, image_of, topic_id
from wal.entry import group_id


def progress(replica: Replica, task_id: int = 1) -> tuple[int, int]:
    found = progress_of(replica.machine.image, replica.machine.image.tasks[task_id])
    return found.done, found.total


def test_progress_follows_from_the_image_and_survives_a_snapshot() -> None:
    replica = cluster()
    assert replica.run(StartTask(REASSIGN, "reassign", 100, moves())).value == 1
    replica.run(BeginMoves(1, moves(2)))
    assert progress(replica) == (0, 3)
    settle(replica, 0)
    assert progress(replica) == (1, 3)
    restored = image_of(*image_records(replica.machine.image))
    assert restored.tasks == replica.machine.image.tasks and restored.feature_level == TASKS
    settle(replica, 1)
    replica.run(BeginMoves(1, moves()))  # repeated by a new leader
    settle(replica, 2)
    replica.run(EndTask(1, DONE, 200))
    assert progress(replica) == (3, 3) and replica.machine.image.tasks[1].moves == ()
    assert encode_records(list(image_records(replica.machine.image)))


def test_a_plan_is_refused_when_the_cluster_has_changed() -> None:
    replica = cluster()
    late = replica.run(StartTask(REASSIGN, "reassign", 1, moves(current=(1, 3, 2))))
    assert late.error == ErrorCode.INVALID_UPDATE_VERSION
    assert late.message.endswith("the replicas of orders-0 are [1, 2, 3] now, not [1, 3, 2].")
    twice = replica.run(StartTask(REASSIGN, "reassign", 1, (*moves(1), *moves(1, replicas=(1, 3, 4)))))
    assert twice.message == "The request names partition orders-0 more than once."
    plan = tuple(plan_without(replica.machine.image, 3, frozenset((1, 2, 3, 4))))
    new = NewTopic("new", assignments={0: (3,)}, topic_id=topic_id(2))
    replica.run(CreateTopics((new,)))
    late = replica.run(StartTask(DECOMMISSION, "decommission node 3", 1, plan, 3))
    assert late.message.endswith("node 3 has a replica of new-0 now.")
    assert replica.machine.image.tasks == {}


def test_cancelling_takes_back_what_has_begun() -> None:
    replica = cluster()
    replica.run(StartTask(REASSIGN, "reassign", 1, moves()))
    replica.run(BeginMoves(1, moves(2)))
    settle(replica, 0)
    assert replica.run(CancelTask(1, 5)).error == 0
    partitions = replica.machine.image.topics["orders"].partitions
    assert [one.replicas for one in partitions] == [(1, 2, 4), (1, 2, 3), (1, 2, 3)]
    assert replica.run(BeginMoves(1, moves(3))).error == ErrorCode.INVALID_REQUEST, "a late step of the runner"
    assert (replica.machine.image.tasks[1].state, progress(replica)) == ("cancelled", (1, 3))


def test_cancelling_works_although_a_former_node_is_gone() -> None:
    replica = cluster()
    replica.run(StartTask(REASSIGN, "reassign", 1, moves()))
    replica.run(BeginMoves(1, moves(1)))
    assert replica.run(UnregisterBroker(3)).error == 0
    assert replica.run(CancelTask(1, 5)).error == 0
    assert replica.machine.image.tasks[1].message == "1 moves were too far to be taken back, and end by themselves"
    assert replica.machine.image.topics["orders"].partitions[0].replicas == (1, 2, 4)


def test_a_decommission_ends_with_the_removal_and_gets_no_new_partitions() -> None:
    replica = cluster()
    plan = tuple(plan_without(replica.machine.image, 3, frozenset((1, 2, 3, 4))))
    assert replica.run(StartTask(DECOMMISSION, "decommission node 3", 1, plan, 3)).error == 0
    assert replica.run(StartTask(RESTART, "restart", 1, nodes=(1,))).error == ErrorCode.REASSIGNMENT_IN_PROGRESS, "one at a time"
    replica.run(CreateTopics((NewTopic("new", 12, 2, topic_id=topic_id(2)),)))
    assert all(3 not in one.replicas for one in replica.machine.image.topics["new"].partitions)
    assert replica.run(EndTask(1, DONE, 2)).error == ErrorCode.INVALID_REQUEST, "it still has replicas"
    replica.run(BeginMoves(1, plan))
    for number in range(3):
        settle(replica, number)
    assert replica.run(EndTask(1, DONE, 2)).error == 0
    assert 3 not in replica.machine.image.brokers and replica.machine.image.tasks[1].state == DONE


def test_a_node_has_restarted_when_it_registers_again() -> None:
    replica = cluster()
    replica.run(StartTask(RESTART, "restart", 1, nodes=(1, 2)))
    assert progress(replica) == (0, 2)
    register(replica, 2, incarnation=2)
    assert progress(replica) == (1, 2)


def test_tasks_need_all_nodes_to_know_them_and_keep_older_versions_out_afterwards() -> None:
    replica = cluster(level=0)
    refused = replica.run(StartTask(REASSIGN, "reassign", 1, moves()))
    assert refused.error == ErrorCode.UNSUPPORTED_VERSION and "1, 2, 3, 4 run an older version" in refused.message
    for node in range(1, 5):
        register(replica, node, 2)
    assert replica.machine.image.feature_level == 0, "nothing prevents a return to the older version yet"
    assert replica.run(StartTask(REASSIGN, "reassign", 1, moves())).error == 0
    assert register(replica, 2, 3, level=0) == ErrorCode.INVALID_REQUEST
    assert register(replica, 2, 3) == 0


def test_only_the_last_ended_tasks_are_kept() -> None:
    replica = cluster()
    for number in range(1, ENDED_TASKS_KEPT + 3):
        assert replica.run(StartTask(REASSIGN, "reassign", 1, moves())).value == number
        replica.run(CancelTask(number, 1))
    assert list(replica.machine.image.tasks) == list(range(3, ENDED_TASKS_KEPT + 3))


def test_limits_change_while_a_task_runs_and_survive_a_snapshot() -> None:
    replica = cluster()
    replica.run(StartTask(REASSIGN, "reassign", 1, moves(), at_a_time=2, bytes_per_second=5_000))
    replica.run(BeginMoves(1, moves(2)))
    assert limited_copies(replica.machine.image) == {group_id(TOPIC, number): (4,) for number in (0, 1)}
    assert replica.run(LimitTask(1, at_a_time=7)).error == 0
    task = image_of(*image_records(replica.machine.image)).tasks[1]
    assert (task.at_a_time, task.bytes_per_second, task.moves) == (7, 5_000, moves())
    settle(replica, 0)
    assert list(limited_copies(replica.machine.image)) == [group_id(TOPIC, 1)]
    assert replica.run(LimitTask(1, bytes_per_second=0)).error == 0 and limited_copies(replica.machine.image) == {}
    for wrong in (LimitTask(1, at_a_time=0), LimitTask(1, bytes_per_second=-1), LimitTask(2, at_a_time=1)):
        assert replica.run(wrong).error == ErrorCode.INVALID_REQUEST
    replica.run(LimitTask(1, bytes_per_second=9))
    replica.run(CancelTask(1, 2))
    assert limited_copies(replica.machine.image) == {}, "nothing remains of the limit"


def test_a_node_that_responds_is_not_replaced() -> None:
    replica = cluster()
    alive = {1, 2, 3, 4}
    replica.machine.policy = ControllerPolicy(available=lambda: frozenset(alive))
    operation = StartTask(REPLACE, "replace node 3", 1, moves(), 3)
    refused = replica.run(operation)
    assert refused.error == ErrorCode.INVALID_UPDATE_VERSION and refused.message.endswith("node 3 responds again.")
    alive.remove(3)
    assert replica.run(operation).error == 0
    replica.run(BeginMoves(1, moves(2)))
    settle(replica, 0)
    assert replica.run(CancelTask(1, 5, DONE, "node 3 is back")).error == 0
    task = replica.machine.image.tasks[1]
    assert (task.state, task.message, task.done) == (DONE, "node 3 is back; 1 moves were taken back", 1)
    assert [one.replicas for one in replica.machine.image.topics["orders"].partitions] == [(1, 2, 4), (1, 2, 3), (1, 2, 3)]


def test_a_decommission_redirects_a_move_to_its_node() -> None:
    """The node may be lost. Then that move never ends."""
    replica = cluster(nodes=5, partitions=1)
    replica.run(StartTask(REASSIGN, "reassign", 100, moves(1)))
    replica.run(BeginMoves(1, moves(1)))
    replica.run(EndTask(1, "failed", 101))
    away = moves(1, (1, 2, 4), (1, 2, 5))
    assert "is being moved" in replica.run(StartTask(REASSIGN, "reassign", 102, away)).message
    assert replica.run(StartTask(DECOMMISSION, "decommission", 102, away, 4)).value == 2
    assert replica.run(BeginMoves(2, away)).items[0].error == 0
    (partition,) = replica.machine.image.topics["orders"].partitions
    assert partition.replicas == (1, 2, 5) and {1, 2, 3} <= set(partition.original)
