"""JoinGroup (key 11), versions 0-9: join a consumer group; the response is sent when all members have joined.

v1 rebalance timeout · v4 MEMBER_ID_REQUIRED, then a second request with the id (KIP-394) · v5 static members (KIP-345) · v6 flexible · v7 protocol
type in the response · v8 reason · v9 skip_assignment for a static leader that restarts (KIP-814).
"""

from __future__ import annotations

from broker.coordinator.groups.members import JoinRequest, JoinResult, Protocol
from broker.network.request import Request
from broker.serving.api import WHOLE_BYTES, Api
from broker.serving.groups import client_host, coordinator
from broker.serving.permissions import GROUP_MEMBER
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.join_group import JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember

PROTOCOLS_MAX = 100
FIRST_VERSION_MEMBER_ID_REQUIRED = 4
FIRST_VERSION_NULL_PROTOCOL = 7
FIRST_VERSION_SKIP_ASSIGNMENT = 9


def handle(services: Services, request: Request, body: JoinGroupRequest, reply: Reply) -> None:
    if len(body.protocols) > PROTOCOLS_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"a member may offer at most {PROTOCOLS_MAX} assignment strategies")
    version = request.api_version
    join = JoinRequest(
        body.group_id,
        body.member_id,
        body.group_instance_id,
        request.client_id or "",
        client_host(request),
        body.session_timeout_ms,
        body.rebalance_timeout_ms if version >= 1 else body.session_timeout_ms,
        body.protocol_type,
        [Protocol(protocol.name, bytes(protocol.metadata)) for protocol in body.protocols],
        version >= FIRST_VERSION_MEMBER_ID_REQUIRED,
        version >= FIRST_VERSION_SKIP_ASSIGNMENT,
    )
    coordinator(services, body.group_id).join(join, lambda result: reply(_encode(version, result)), request_bytes=request.kept_bytes)


def _encode(version: int, result: JoinResult) -> JoinGroupResponse:
    return JoinGroupResponse(
        error_code=result.error,
        generation_id=result.generation_id,
        protocol_type=result.protocol_type,
        protocol_name=result.protocol if version >= FIRST_VERSION_NULL_PROTOCOL else result.protocol or "",
        leader=result.leader,
        skip_assignment=result.skip_assignment,
        member_id=result.member_id,
        members=[JoinGroupResponseMember(member_id=m, group_instance_id=instance, metadata=metadata) for m, instance, metadata in result.members],
    )


def on_error(body: JoinGroupRequest, code: int, message: str) -> JoinGroupResponse:
    return JoinGroupResponse(error_code=code, generation_id=-1, protocol_type=None, protocol_name="", leader="", member_id=body.member_id)


API = Api(
    JoinGroupRequest, JoinGroupResponse, versions=(0, 9), rights=GROUP_MEMBER, handler=replying(handle), on_error=on_error, urgent_bytes=WHOLE_BYTES
)
