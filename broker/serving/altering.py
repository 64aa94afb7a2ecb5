"""Shared by AlterConfigs and IncrementalAlterConfigs: validation, and one request to the controller per resource."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from broker.metadata.levels import GROUP_KINDS
from broker.metadata.operations.draft import check_level
from broker.metadata.operations.named_configs import NAMED_RESOURCES
from broker.metadata.topic_names import check_topic_name
from broker.serving.services import Services
from broker.serving.turns import gathered
from chronik._kafka.errors import ErrorCode, KafkaError

TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
TIMEOUT_MS = 30_000
"""The requests have no timeout; this is Kafka's default for forwarding them (request.timeout.ms)."""


class Alteration(NamedTuple):
    """Changes to the settings of one resource, as (key, value, operation)."""

    resource_type: int
    name: str
    changes: Sequence[tuple[str, str | None, int]]


class Outcome(NamedTuple):
    code: int
    message: str | None


def unsupported_resource(resource_type: int) -> KafkaError:
    text = f"Unknown resource type {resource_type}; known are topics (2), brokers (4), loggers (8), client metrics (16) and groups (32)."
    return KafkaError(ErrorCode.INVALID_REQUEST, text)


async def alter(services: Services, alterations: Sequence[Alteration], validate_only: bool, replace: bool) -> list[Outcome]:
    """Apply all alterations concurrently and independently. Returns the outcomes in their order."""
    times = Counter((alteration.resource_type, alteration.name) for alteration in alterations)
    return await gathered(_alter_one(services, alteration, times, validate_only, replace) for alteration in alterations)


async def _alter_one(services: Services, alteration: Alteration, times: Counter[tuple[int, str]], validate_only: bool, replace: bool) -> Outcome:
    try:
        if times[alteration.resource_type, alteration.name] > 1:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Each resource must appear at most once.")
        _check(services, alteration)
        if alteration.resource_type != BROKER_LOGGER:
            await services.broker.controller.alter_configs(
                alteration.resource_type, alteration.name, alteration.changes, TIMEOUT_MS, validate_only, replace
            )
        elif replace:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Log levels are changed with IncrementalAlterConfigs.")
        else:
            services.loggers.alter(alteration.name, alteration.changes, validate_only)
    except KafkaError as error:
        return Outcome(error.code, error.message or error.code.name)
    return Outcome(ErrorCode.NONE, None)


def _check(services: Services, alteration: Alteration) -> None:
    if alteration.resource_type in NAMED_RESOURCES:
        check_level(services.broker.image, GROUP_KINDS)  # an older leader of the metadata would not say why it refuses
    elif alteration.resource_type not in (TOPIC, BROKER, BROKER_LOGGER):
        raise unsupported_resource(alteration.resource_type)
    if alteration.resource_type == TOPIC:
        check_topic_name(alteration.name)
        if services.topic(alteration.name) is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The topic '{alteration.name}' does not exist.")
    keys = Counter(key for key, _, _ in alteration.changes)
    repeated = sorted(key for key, count in keys.items() if count > 1)
    if repeated:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Error due to duplicate config keys: {', '.join(repeated)}")
    null = sorted(key for key, value, operation in alteration.changes if value is None and operation != 1)
    if null:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Null value not supported for : {', '.join(null)}")
