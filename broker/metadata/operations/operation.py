"""Base of all operations on the metadata. `topics` describes how they run."""

from __future__ import annotations

from typing import ClassVar

import msgspec

from broker.metadata.operations.draft import Draft, OperationResult
from chronik._kafka.errors import ErrorCode, KafkaError


class OperationBase(msgspec.Struct, frozen=True, omit_defaults=True, tag_field="type", tag=lambda name: name):
    """Base of all operations. `PLACES`: it may choose brokers for new partitions."""

    PLACES: ClassVar[bool] = False

    def execute(self, draft: Draft) -> OperationResult:
        """Add records to `draft` and return the result. Raises KafkaError, before it has added anything."""
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{type(self).__name__} is not implemented")
