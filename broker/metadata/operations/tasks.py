"""Operations that start, end and cancel long work (`metadata.tasks`).

One task runs at a time, so that `at_a_time` limits the moves of the whole cluster, and no node restarts while data moves. Only restores run
beside it, so that a long one never delays the replacement of a lost node.
"""

from __future__ import annotations

from dataclasses import replace

from broker.metadata import records as r
from broker.metadata.builder import RESOURCE_TOPIC, task_record
from broker.metadata.image import TaskImage
from broker.metadata.levels import TASKS
from broker.metadata.operations.draft import Draft, ItemResult, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.metadata.operations.reassignments import mark_chosen, set_target_replicas
from broker.metadata.operations.removal import UnregisterBroker
from broker.metadata.operations.renaming import rename
from broker.metadata.operations.topics import DeleteTopics, TopicKey
from broker.metadata.planning.assignment import check_manual_replicas
from broker.metadata.restores import check_pace
from broker.metadata.tasks import (
    AT_A_TIME,
    AT_A_TIME_MAX,
    CANCELLED,
    DECOMMISSION,
    DONE,
    REASSIGN,
    REBALANCE,
    REPLACE,
    RESTART,
    RUNNING,
    Step,
    partition_of,
    progress_of,
    running_task,
    step_of,
)
from broker.settings.definition import LONG_MAX
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.pause import RETENTION_PAUSE, Pause


class StartTask(OperationBase, frozen=True, omit_defaults=True):
    """Start a task exactly as planned. The result's `value` is its id.

    If the replicas are no longer those of the plan, it is refused with INVALID_UPDATE_VERSION. `nodes`: to restart, in this order.
    `bytes_per_second`: 0 = no limit.
    """

    kind: str
    what: str
    now_ms: int
    moves: tuple[r.PartitionMove, ...] = ()
    node_id: int = -1
    nodes: tuple[int, ...] = ()
    at_a_time: int = AT_A_TIME
    bytes_per_second: int = 0

    def execute(self, draft: Draft) -> OperationResult:
        image = draft.image
        running = running_task(image)
        if running is not None:
            text = f"Task {running.task_id} ({running.what}) is still running; wait until it has ended, or cancel it."
            raise KafkaError(ErrorCode.REASSIGNMENT_IN_PROGRESS, text)
        _check_limits(self.at_a_time, self.bytes_per_second)
        unknown = [node for node in (*self.nodes, *((self.node_id,) if self.node_id >= 0 else ())) if node not in image.brokers]
        if unknown:
            raise KafkaError(ErrorCode.BROKER_ID_NOT_REGISTERED, f"Node {unknown[0]} is not a member of this cluster.")
        if self.kind == REPLACE and draft.policy.available is not None and self.node_id in draft.policy.available():
            raise _changed(f"node {self.node_id} responds again")
        self._check_moves(draft)
        restarts = tuple((node, image.brokers[node].incarnation) for node in self.nodes)
        task_id = max(image.tasks, default=0) + 1
        draft.use_level(TASKS)
        draft.add(
            r.TaskStarted(task_id, self.kind, self.what, self.now_ms, self.at_a_time, self.node_id, self.moves, restarts, self.bytes_per_second)
        )
        if self.kind == REASSIGN:
            self._mark_unchanged(draft)
        return OperationResult(value=task_id)

    def _mark_unchanged(self, draft: Draft) -> None:
        """A move to the present replicas never begins, but names them all the same."""
        for move in self.moves:
            if move.replicas == move.current:
                topic = draft.image.topics_by_id[move.topic_id]
                mark_chosen(draft, topic, topic.partitions[move.partition])

    def _check_moves(self, draft: Draft) -> None:
        image = draft.image
        planned: set[tuple[bytes, int]] = set()
        for move in self.moves:
            topic, partition = image.topics_by_id.get(move.topic_id), partition_of(image, move)
            if topic is None or partition is None:
                raise _changed("a topic was deleted")
            name = f"{topic.name}-{partition.partition}"
            if (move.topic_id, move.partition) in planned:
                raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"The request names partition {name} more than once.")
            planned.add((move.topic_id, move.partition))
            if partition.replicas != move.current:
                raise _changed(f"the replicas of {name} are {list(partition.replicas)} now, not {list(move.current)}")
            if (partition.original or partition.leaving) and self.kind != DECOMMISSION:  # a move to a lost node would never end
                raise _changed(f"{name} is being moved")
            check_manual_replicas(move.replicas, image, None)
        if self.kind == DECOMMISSION:
            for topic in image.topics.values():
                for partition in topic.partitions:
                    if self.node_id in partition.replicas and (topic.topic_id, partition.partition) not in planned:
                        raise _changed(f"node {self.node_id} has a replica of {topic.name}-{partition.partition} now")


def _changed(why: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_UPDATE_VERSION, f"The cluster has changed since the plan was made: {why}.")


def _check_limits(at_a_time: int, bytes_per_second: int) -> None:
    if not 0 < at_a_time <= AT_A_TIME_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{at_a_time} moves at a time are not possible; write 1 to {AT_A_TIME_MAX}.")
    if not 0 <= bytes_per_second <= LONG_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{bytes_per_second} bytes per second are not possible; write 0 for no limit.")


def _running(draft: Draft, task_id: int) -> TaskImage:
    task = draft.image.tasks.get(task_id)
    if task is None or task.state != RUNNING:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Task {task_id} is not running.")
    return task


def _end(draft: Draft, task: TaskImage, state: str, now_ms: int, message: str) -> OperationResult:
    done, total, _ = progress_of(draft.image, task)
    if task.restoration is not None:
        state, message = _end_restore(draft, task.restoration, state, now_ms, message)
        done = total if state == DONE else 0
    draft.add(r.TaskEnded(task.task_id, state, now_ms, done, total, message))
    return OperationResult()


def _end_restore(draft: Draft, restoration: r.Restoration, state: str, now_ms: int, message: str) -> tuple[str, str]:
    """Delete a topic that is not whole, in the entry that would otherwise open it. Returns the task's state and message."""
    topic = draft.image.topics_by_id.get(restoration.topic_id)
    if topic is None:
        return CANCELLED, _joined("the topic was deleted before it was whole", _give_name_back(draft, restoration))
    if state != DONE and not restoration.whole:
        DeleteTopics((TopicKey(topic_id=topic.topic_id),)).execute(draft)
        return state, _joined(message, _give_name_back(draft, restoration) or f"{topic.name} was removed again")
    # Otherwise retention would at once delete the records that have expired since the backup was made.
    draft.add(r.ConfigChanged(RESOURCE_TOPIC, topic.name, RETENTION_PAUSE, Pause(0, now_ms).text()))
    if state == DONE:
        return DONE, restoration.remarks
    advice = f"stop them, and run chronik backup restore --group NAME --at {restoration.time_ms}"
    return state, _joined(message, f"{topic.name} is restored and open, but groups may lack their positions: {advice}")


def _give_name_back(draft: Draft, restoration: r.Restoration) -> str:
    """Returns what has become of the replaced topic, or "" if there is none."""
    kept = draft.image.topics_by_id.get(restoration.replaced_id)
    if kept is None:
        return ""
    name = next(iter(kept.former_names))  # its first name, because a replaced topic is never replaced again
    try:
        rename(draft, kept, name, replaced=False)
    except KafkaError:
        return f"the replaced topic stays as {kept.name}, because another topic has taken the name {name}"
    return f"{name} is as before the restore"


def _joined(*clauses: str) -> str:
    return "; ".join(filter(None, clauses))


class BeginMoves(OperationBase, frozen=True, omit_defaults=True):
    """Start some moves of a running task. Returns one result per move."""

    task_id: int
    moves: tuple[r.PartitionMove, ...]

    def execute(self, draft: Draft) -> OperationResult:
        task = _running(draft, self.task_id)
        return OperationResult(items=tuple(self._item(task, move, draft) for move in self.moves))

    def _item(self, task: TaskImage, move: r.PartitionMove, draft: Draft) -> ItemResult:
        topic, partition = draft.image.topics_by_id.get(move.topic_id), partition_of(draft.image, move)
        if topic is None or partition is None or partition.replicas != move.current:
            return ItemResult()  # deleted, or moved by somebody else
        try:
            set_target_replicas(draft, topic, partition, move.replicas)
        except KafkaError as error:
            return ItemResult.of(error, f"{topic.name}-{partition.partition}")
        is_edited_plan = task.kind == REBALANCE and len(move.replicas) != len(move.current)
        if task.kind == REASSIGN or is_edited_plan:
            mark_chosen(draft, topic, partition)
        return ItemResult()


class LimitTask(OperationBase, frozen=True, omit_defaults=True):
    """Change the limits of a running task. None: as before. More moves than `at_a_time` that have begun go on."""

    task_id: int
    at_a_time: int | None = None
    bytes_per_second: int | None = None

    def execute(self, draft: Draft) -> OperationResult:
        task = _running(draft, self.task_id)
        if task.kind == RESTART:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Task {self.task_id} moves no partitions, so it has no limits.")
        at_a_time = task.at_a_time if self.at_a_time is None else self.at_a_time
        rate = task.bytes_per_second if self.bytes_per_second is None else self.bytes_per_second
        if task.restoration is not None:
            check_pace(at_a_time, rate)
        _check_limits(at_a_time, rate)
        draft.add(task_record(replace(task, at_a_time=at_a_time, bytes_per_second=rate)))
        return OperationResult()


class EndTask(OperationBase, frozen=True, omit_defaults=True):
    """Sent by the leader of `__meta` when the work is done or has failed. The end of a decommission removes the node."""

    task_id: int
    state: str
    now_ms: int
    message: str = ""

    def execute(self, draft: Draft) -> OperationResult:
        task = _running(draft, self.task_id)
        if task.kind == DECOMMISSION and self.state == DONE and task.node_id in draft.image.brokers:
            UnregisterBroker(task.node_id, drained=True).execute(draft)
        return _end(draft, task, self.state, self.now_ms, self.message)


class CancelTask(OperationBase, frozen=True, omit_defaults=True):
    """End a task. Moves that have begun are taken back; those that have ended stay.

    A move goes on if its former replicas are no longer possible, because their broker was removed meanwhile. `state` and `why` are given when the
    cluster itself ends the task.
    """

    task_id: int
    now_ms: int
    state: str = CANCELLED
    why: str = ""

    def execute(self, draft: Draft) -> OperationResult:
        task = _running(draft, self.task_id)
        moving = [move for move in task.moves if step_of(draft.image, move) is Step.MOVING]
        taken_back = sum(self._take_back(move, draft) for move in moving)
        notes = ((taken_back, "taken back"), (len(moving) - taken_back, "too far to be taken back, and end by themselves"))
        texts = [*([self.why] if self.why else []), *(f"{count} moves were {what}" for count, what in notes if count)]
        return _end(draft, task, self.state, self.now_ms, "; ".join(texts))

    @staticmethod
    def _take_back(move: r.PartitionMove, draft: Draft) -> bool:
        partition = partition_of(draft.image, move)
        if partition is None or not partition.original:
            return False
        try:
            set_target_replicas(draft, draft.image.topics_by_id[move.topic_id], partition, partition.original)
        except KafkaError:
            return False
        return True
