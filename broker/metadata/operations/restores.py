"""The operation that begins the restore of one topic (`metadata.restores`). Those of `operations.tasks` end it."""

from __future__ import annotations

from broker.metadata import records as r
from broker.metadata.levels import RELEASE_0_4, check_finalized
from broker.metadata.operations.draft import Draft, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.metadata.operations.topics import CreateTopics, NewTopic
from broker.metadata.restores import AT_A_TIME, RESTORES_MAX, check_pace, running_restores
from broker.metadata.tasks import RESTORE
from chronik._kafka.errors import ErrorCode, KafkaError

FEATURE = "The restore of a topic"


class StartRestore(OperationBase, frozen=True, omit_defaults=True):
    """Create `topic`, and the task that fills it. The result's `value` is the task's id."""

    PLACES = True

    topic: NewTopic
    restoration: r.Restoration
    what: str
    now_ms: int
    bytes_per_second: int = 0

    def execute(self, draft: Draft) -> OperationResult:
        check_finalized(draft.image, RELEASE_0_4, FEATURE)
        check_pace(AT_A_TIME, self.bytes_per_second)
        if len(running_restores(draft.image)) >= RESTORES_MAX:
            raise KafkaError(ErrorCode.REASSIGNMENT_IN_PROGRESS, f"{RESTORES_MAX} restores are running; wait until one has ended, or cancel it.")
        if self.topic.topic_id in draft.image.topics_by_id:  # `CreateTopics` would take this for its own retry
            raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{self.topic.name}' already exists.")
        (created,) = CreateTopics((self.topic,)).execute(draft).items
        if created.error:
            raise KafkaError(ErrorCode(created.error), created.message or "")
        task_id = max(draft.image.tasks, default=0) + 1
        draft.add(
            r.TaskStarted(task_id, RESTORE, self.what, self.now_ms, AT_A_TIME, bytes_per_second=self.bytes_per_second, restoration=self.restoration)
        )
        return OperationResult(value=task_id)
