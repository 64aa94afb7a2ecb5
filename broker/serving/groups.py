"""Shared by the handlers of consumer groups."""

from __future__ import annotations

from broker.coordinator.groups.machine import GroupsMachine
from broker.errors import ErrorCode, KafkaError
from broker.network.request import Request
from broker.serving.services import Services
from raft.address import canonical_host, host_of


def coordinator(services: Services, group_id: str, may_be_empty: bool = False) -> GroupsMachine:
    """The coordinator of a group. Raises KafkaError if the group id is invalid, another broker coordinates the group, or the coordinator still loads.

    `may_be_empty`: allow the empty group id, under which Kafka stores offsets of old simple consumers. That group has no members.
    """
    if not (group_id or may_be_empty):
        raise KafkaError(ErrorCode.INVALID_GROUP_ID)
    return services.broker.coordination.groups.machine(group_id)


def client_host(request: Request) -> str:
    """The client's address in Kafka's format, with a leading slash."""
    return "/" + canonical_host(host_of(request.connection.peer))


def name_and_id(services: Services, name: str, topic_id: bytes, by_id: bool) -> tuple[str, bytes] | None:
    """(name, id) of a topic, looked up by id if `by_id`, else by name. None if it does not exist."""
    topic = services.topic(topic_id if by_id else name)
    return (topic.name, topic.topic_id) if topic is not None else None
