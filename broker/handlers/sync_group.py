"""SyncGroup (key 14), versions 0-5: the group's leader sends the assignments; every member gets its own once they are committed.

v3 static members · v4 flexible · v5 protocol type and name are checked and returned (KIP-559). While the coordinator loads, the response is
REBALANCE_IN_PROGRESS, as in Kafka: clients do not expect COORDINATOR_LOAD_IN_PROGRESS here.
"""

from __future__ import annotations

from broker.coordinator.groups.members import SyncResult
from broker.coordinator.groups.rebalance import SyncRequest
from broker.network.request import Request
from broker.serving.api import WHOLE_BYTES, Api
from broker.serving.groups import coordinator
from broker.serving.permissions import GROUP_MEMBER
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.sync_group import SyncGroupRequest, SyncGroupResponse

REQUEST_BYTES_MAX = 8 * 1024 * 1024
"""A request contains the assignments of all members of a group."""


def handle(services: Services, request: Request, body: SyncGroupRequest, reply: Reply) -> None:
    assignments = {assignment.member_id: bytes(assignment.assignment) for assignment in body.assignments}
    sync = SyncRequest(body.group_id, body.generation_id, body.member_id, body.group_instance_id, body.protocol_type, body.protocol_name, assignments)

    def done(result: SyncResult) -> None:
        reply(
            SyncGroupResponse(
                error_code=_code(result.error), protocol_type=result.protocol_type, protocol_name=result.protocol, assignment=result.assignment
            )
        )

    coordinator(services, body.group_id).sync(sync, done, request_bytes=request.kept_bytes)


def on_error(body: SyncGroupRequest, code: int, message: str) -> SyncGroupResponse:
    return SyncGroupResponse(error_code=_code(code), protocol_type=None, protocol_name=None, assignment=b"")


def _code(code: int) -> int:
    return ErrorCode.REBALANCE_IN_PROGRESS if code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS else code


API = Api(
    SyncGroupRequest,
    SyncGroupResponse,
    versions=(0, 5),
    rights=GROUP_MEMBER,
    handler=replying(handle),
    on_error=on_error,
    injected=lambda body, code, version: on_error(body, code, "").replaced("error_code", code),
    urgent_bytes=WHOLE_BYTES,
    request_bytes_max=REQUEST_BYTES_MAX,
)
