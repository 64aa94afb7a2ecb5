"""The operations that begin and advance the restore of one topic (`metadata.restores`). Those of `operations.tasks` end it."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from broker.metadata import records as r
from broker.metadata.builder import task_record
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, check_finalized
from broker.metadata.operations.draft import Draft, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.metadata.operations.renaming import check_replaceable, copy_acls, rename
from broker.metadata.operations.topics import CreateTopics, NewTopic
from broker.metadata.restores import AT_A_TIME, RESTORES_MAX, check_pace, running_restores
from broker.metadata.tasks import RESTORE
from chronik._kafka.errors import ErrorCode, KafkaError

FEATURE = "The restore of a topic"
REPLACING = "A restore that replaces a topic"
KEEPING = "A restore that keeps later records"


class StartRestore(OperationBase, frozen=True, omit_defaults=True):
    """Create `topic`, and the task that fills it. The result's `value` is the task's id.

    `keep_as`: the new name of a topic that has this name now. Without it, the name must be free.
    """

    PLACES = True

    topic: NewTopic
    restoration: r.Restoration
    what: str
    now_ms: int
    bytes_per_second: int = 0
    keep_as: str = ""

    def execute(self, draft: Draft) -> OperationResult:
        check_finalized(draft.image, RELEASE_0_4, FEATURE)
        check_pace(AT_A_TIME, self.bytes_per_second)
        if len(running_restores(draft.image)) >= RESTORES_MAX:
            raise KafkaError(ErrorCode.REASSIGNMENT_IN_PROGRESS, f"{RESTORES_MAX} restores are running; wait until one has ended, or cancel it.")
        if self.topic.topic_id in draft.image.topics_by_id:  # `CreateTopics` would take this for its own retry
            raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{self.topic.name}' already exists.")
        restoration = self._make_way(draft)
        (created,) = CreateTopics((self.topic,)).execute(draft).items
        if created.error:
            raise KafkaError(ErrorCode(created.error), created.message or "")
        task_id = max(draft.image.tasks, default=0) + 1
        draft.add(r.TaskStarted(task_id, RESTORE, self.what, self.now_ms, AT_A_TIME, bytes_per_second=self.bytes_per_second, restoration=restoration))
        return OperationResult(value=task_id)

    def _make_way(self, draft: Draft) -> r.Restoration:
        present = draft.image.topics.get(self.topic.name)
        if self.restoration.later is not None:
            check_finalized(draft.image, RELEASE_0_6, KEEPING)
            _check_unchanged(present, self.restoration.later)
        if present is None or not self.keep_as:
            return self.restoration
        check_finalized(draft.image, RELEASE_0_5, REPLACING)
        check_replaceable(present)
        rename(draft, present, self.keep_as, replaced=True)
        copy_acls(draft, present.name, self.keep_as)
        return msgspec.structs.replace(self.restoration, replaced_id=present.topic_id)


def _check_unchanged(present: TopicImage | None, later: r.Later) -> None:
    if present is None or present.topic_id != later.topic_id or len(present.partitions) != later.present_partitions:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The topic was deleted, replaced or given more partitions just now; try again.")


class MarkRestoreWhole(OperationBase, frozen=True, omit_defaults=True):
    """All records are restored, and groups are about to get their positions. That overwrites the present ones, so there is no way back afterwards."""

    task_id: int

    def execute(self, draft: Draft) -> OperationResult:
        task = draft.image.tasks.get(self.task_id)
        if task is None or task.restoration is None:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Task {self.task_id} is not running.")
        draft.add(task_record(replace(task, restoration=msgspec.structs.replace(task.restoration, whole=True))))
        return OperationResult()
