"""Random tasks in `__meta`: every node gets the same image, from the log and from snapshots, and an operator can always end a task."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.operations.operations import BeginMoves, CancelTask, ConfirmRemovals, EndTask, LimitTask, StartTask, UnregisterBroker
from broker.metadata.records import PartitionMove
from broker.metadata.tasks import DECOMMISSION, DONE, FAILED, REBALANCE, REPLACE, RESTART, RUNNING, progress_of
from chronik._kafka.errors import ErrorCode
from tests.support.examples import examples
from tests.unit.metadata.clusters import TOPIC, cluster, register, settle
from tests.unit.metadata.support import Replica

ACTIONS = ("start", "start", "begin", "begin", "settle", "settle", "confirm", "end", "fail", "cancel", "register", "remove", "limit")
TARGETS = ((1, 2, 4), (4, 2, 1), (1, 2, 3), (3, 2, 1), (2, 4))


def act(replica: Replica, action: str, number: int, step: int) -> None:
    image = replica.machine.image
    task = next((task for task in image.tasks.values() if task.state == RUNNING), None)
    if action == "start":
        partitions = image.topics["orders"].partitions
        kind = (REBALANCE, DECOMMISSION, RESTART, REPLACE)[number % 4]
        moves = tuple(PartitionMove(TOPIC, one.partition, one.replicas, TARGETS[(number + one.partition) % len(TARGETS)]) for one in partitions)
        nodes = tuple(sorted(image.brokers))[:number] if kind == RESTART else ()
        replica.run(StartTask(kind, "work", step, () if nodes else moves, 3 if kind in (DECOMMISSION, REPLACE) else -1, nodes, 1 + number))
    elif action == "settle":
        settle(replica, number % 3)
    elif action == "confirm":
        replica.run(ConfirmRemovals(number, tuple(bytes(group) for group, node in image.removals if node == number)))
    elif action == "register":
        register(replica, 1 + number % 4, incarnation=step)
    elif action == "remove":
        replica.run(UnregisterBroker(3 + number % 2))
    elif task is not None:
        if action == "begin":
            replica.run(BeginMoves(task.task_id, task.moves[: number + 1]))
        elif action == "limit":
            changed = replica.run(LimitTask(task.task_id, 1 + number, number * 100))
            assert changed.error == (ErrorCode.INVALID_REQUEST if task.kind == RESTART else 0)
        elif action == "cancel":
            assert replica.run(CancelTask(task.task_id, step)).error == 0
        else:
            replica.run(EndTask(task.task_id, DONE if action == "end" else FAILED, step))


@settings(max_examples=examples(150))
@given(st.lists(st.tuples(st.sampled_from(ACTIONS), st.integers(0, 4)), max_size=25))
def test_tasks_are_the_same_on_every_node(actions: list[tuple[str, int]]) -> None:
    replica = cluster()
    snapshots = []
    done = {0: 0}
    for step, (action, number) in enumerate(actions, 2):
        act(replica, action, number, step)
        machine = replica.machine
        snapshots.append((machine.applied_index, machine.snapshot()))
        assert sum(task.state == RUNNING for task in machine.image.tasks.values()) <= 1
        for task_id, task in machine.image.tasks.items():
            progress = progress_of(machine.image, task)
            assert done.get(task_id, 0) <= progress.done <= progress.total
            done[task_id] = progress.done
    follower = MetadataMachine()
    follower.apply(replica.log)
    assert follower.image == replica.machine.image
    for index, snapshot in snapshots:
        late = MetadataMachine()
        late.install(index, snapshot)
        late.apply(replica.log[index:])
        assert late.image == replica.machine.image and list(late.image.tasks) == list(replica.machine.image.tasks), "the same, and in the same order"
