"""Finalizes an upgrade: allows the formats of the new version, and closes the way back (docs/adr/0091)."""

from __future__ import annotations

from collections.abc import Collection

from broker.metadata.image import MetadataImage
from broker.metadata.levels import FEATURE_LEVEL
from broker.metadata.operations.draft import Draft, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.metadata.records import FeatureLevelRaised
from chronik._kafka.errors import ErrorCode, KafkaError


def obstacles(image: MetadataImage, alive: Collection[int], level: int = FEATURE_LEVEL) -> list[str]:
    """Why `level` cannot be finalized now. A node that is down counts, because it may be on its way back to the older version."""
    if image.feature_level >= level:
        return []
    return [
        f"node {node} runs an older version" if node in alive else f"node {node} does not respond"
        for node, broker in sorted(image.brokers.items())
        if broker.feature_level < level or node not in alive
    ]


def check_finalizable(image: MetadataImage, alive: Collection[int], level: int = FEATURE_LEVEL) -> None:
    """Raise KafkaError if there are `obstacles`. Call it before `FinalizeUpgrade` is sent, which an older leader cannot read."""
    if found := obstacles(image, alive, level):
        text = f"The upgrade cannot be finalized: {', '.join(found)}. Run the new version on all nodes, or remove those that are gone."
        raise KafkaError(ErrorCode.INVALID_UPDATE_VERSION, text)


class FinalizeUpgrade(OperationBase, frozen=True, omit_defaults=True):
    """Sent only at an administrator's request. Idempotent."""

    level: int
    validate_only: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        available = draft.policy.available
        check_finalizable(draft.image, available() if available is not None else draft.image.brokers, self.level)
        if draft.image.feature_level < self.level and not self.validate_only:
            draft.add(FeatureLevelRaised(self.level))
        return OperationResult()
