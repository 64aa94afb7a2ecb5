"""Heartbeat (key 12), versions 0-4: extend a member's session and report rebalances. v3 static members · v4 flexible.

While the coordinator loads, every heartbeat succeeds, as in Kafka: some clients treat COORDINATOR_LOAD_IN_PROGRESS as fatal here. No session expires
during that time.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.groups import coordinator
from broker.serving.permissions import GROUP_MEMBER
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.heartbeat import HeartbeatRequest, HeartbeatResponse


def handle(services: Services, request: Request, body: HeartbeatRequest, reply: Reply) -> None:
    machine = coordinator(services, body.group_id)
    machine.heartbeat(
        body.group_id,
        body.generation_id,
        body.member_id,
        body.group_instance_id,
        lambda error: reply(HeartbeatResponse(error_code=_code(error))),
        request_bytes=request.kept_bytes,
    )


def on_error(body: HeartbeatRequest, code: int, message: str) -> HeartbeatResponse:
    return HeartbeatResponse(error_code=_code(code))


def _code(code: int) -> int:
    return ErrorCode.NONE if code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS else code


API = Api(
    HeartbeatRequest,
    HeartbeatResponse,
    versions=(0, 4),
    rights=GROUP_MEMBER,
    handler=replying(handle),
    on_error=on_error,
    steady=True,
    pipelined=True,
    injected=lambda body, code, version: HeartbeatResponse(error_code=code),
)
