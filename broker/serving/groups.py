"""Shared by the handlers of consumer groups."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from broker.coordinator.groups.machine import GroupsMachine
from broker.metadata.levels import GROUP_KINDS
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS
from broker.metadata.operations.draft import check_level
from broker.metadata.operations.operations import UseLevel
from broker.network.request import Request
from broker.serving.routes import Waiting
from broker.serving.services import Services
from broker.settings.broker import GROUP_PROTOCOLS
from chronik._base.address import canonical_host, host_of
from chronik._kafka.errors import ErrorCode, KafkaError


def coordinator(services: Services, group_id: str, may_be_empty: bool = False) -> GroupsMachine:
    """The coordinator of a group. Raises KafkaError if the group id is invalid, another broker coordinates the group, or the coordinator still loads.

    `may_be_empty`: allow the empty group id, under which Kafka stores offsets of old simple consumers. That group has no members.
    """
    if not (group_id or may_be_empty):
        raise KafkaError(ErrorCode.INVALID_GROUP_ID)
    return services.broker.coordination.groups.machine(group_id)


def is_enabled(services: Services, protocol: str) -> bool:
    listed = cast("tuple[str, ...] | None", services.broker.settings.get(GROUP_PROTOCOLS))
    return listed is None or protocol in listed


def check_enabled(services: Services, protocol: str) -> None:
    if not is_enabled(services, protocol):
        text = f"This node's {GROUP_PROTOCOLS} lacks {protocol}. Add it there, or use group.protocol=classic."
        raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, text)


def with_group_kinds(services: Services, then: Callable[[], None]) -> Waiting:
    """Call `then` once the cluster allows managed groups; the handler returns the result. Raises KafkaError while it has an older node."""
    if services.broker.image.feature_level >= GROUP_KINDS:
        then()
        return None
    check_level(services.broker.image, GROUP_KINDS)
    return _raise_level(services, then)


async def _raise_level(services: Services, then: Callable[[], None]) -> None:
    try:
        await services.broker.controller.submit(UseLevel(GROUP_KINDS), INTERNAL_TIMEOUT_MS)
    except KafkaError as error:
        raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, error.message) from error  # clients retry this one
    then()


def client_host(request: Request) -> str:
    """The client's address in Kafka's format, with a leading slash."""
    return "/" + canonical_host(host_of(request.connection.peer))


def name_and_id(services: Services, name: str, topic_id: bytes, by_id: bool) -> tuple[str, bytes] | None:
    """(name, id) of a topic, looked up by id if `by_id`, else by name. None if it does not exist."""
    topic = services.topic(topic_id if by_id else name)
    return (topic.name, topic.topic_id) if topic is not None else None
