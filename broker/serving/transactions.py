"""Shared by the handlers of transactions: error codes for older versions, checks of partitions."""

from __future__ import annotations

from collections.abc import Iterable

from broker.coordinator.runtime.internal_topics import TRANSACTIONS_TOPIC
from broker.coordinator.transactions.state import TopicPartition
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode


def fenced_code(error: int, version: int, first_version_fenced: int = 2) -> int:
    """Replace PRODUCER_FENCED by INVALID_PRODUCER_EPOCH for versions that do not know it (KIP-588)."""
    return ErrorCode.INVALID_PRODUCER_EPOCH if error == ErrorCode.PRODUCER_FENCED and version < first_version_fenced else error


def partition_errors(services: Services, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, ErrorCode]:
    """Errors of partitions that cannot be added to a transaction: unknown ones, and those of `__transaction_state`."""
    image = services.broker.image
    found: dict[TopicPartition, ErrorCode] = {}
    for topic, partition in partitions:
        if image.partition(topic, partition) is None:
            found[topic, partition] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        elif topic == TRANSACTIONS_TOPIC:
            found[topic, partition] = ErrorCode.INVALID_TOPIC_EXCEPTION
    return found
