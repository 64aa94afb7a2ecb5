"""StreamsGroupTopologyDescriptionUpdate (key 93), version 0: send the processors of a topology, for StreamsGroupDescribe (KIP-1331).

The coordinator keeps the description in memory. Its successor asks a member again.
"""

from __future__ import annotations

from broker.coordinator.groups.streams.group import StreamsGroup
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.groups import coordinator
from broker.serving.permissions import GROUP_MEMBER
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.streams_group_topology_description_update import (
    StreamsGroupTopologyDescriptionUpdateRequest,
    StreamsGroupTopologyDescriptionUpdateResponse,
)


def handle(services: Services, request: Request, body: StreamsGroupTopologyDescriptionUpdateRequest) -> StreamsGroupTopologyDescriptionUpdateResponse:
    group = coordinator(services, body.group_id).managed.get(StreamsGroup, body.group_id)
    epoch = group.member(body.member_id).details.topology_epoch
    if body.topology_epoch != epoch:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"The topology of the group has epoch {epoch}, not {body.topology_epoch}.")
    encoded = body.encode(0)
    try:
        group.surroundings.check_memory(body.group_id, len(encoded) - len(group.application.description))
    except KafkaError as error:
        raise KafkaError(ErrorCode.STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED, "The coordinator's memory for groups is full.") from error
    group.application.description = encoded
    return StreamsGroupTopologyDescriptionUpdateResponse()


def on_error(body: StreamsGroupTopologyDescriptionUpdateRequest, code: int, message: str) -> StreamsGroupTopologyDescriptionUpdateResponse:
    return StreamsGroupTopologyDescriptionUpdateResponse(error_code=code, error_message=message or None)


API = Api(
    StreamsGroupTopologyDescriptionUpdateRequest,
    StreamsGroupTopologyDescriptionUpdateResponse,
    versions=(0, 0),
    rights=GROUP_MEMBER,
    handler=returning(handle),
    on_error=on_error,
    urgent_bytes=256 * 1024,  # heartbeats wait behind it
    audited=False,
)
