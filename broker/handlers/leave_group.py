"""LeaveGroup (key 13), versions 0-5: remove members from a consumer group, by member id or by instance id.

v3 several members, each with its own error (KIP-345) · v4 flexible · v5 reason.
"""

from __future__ import annotations

from collections.abc import Sequence

from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.groups import coordinator
from broker.serving.permissions import GROUP_MEMBER
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberResponse

FIRST_VERSION_MANY_MEMBERS = 3


def handle(services: Services, request: Request, body: LeaveGroupRequest, reply: Reply) -> None:
    many = request.api_version >= FIRST_VERSION_MANY_MEMBERS
    identities = [(member.member_id, member.group_instance_id) for member in body.members] if many else [(body.member_id, None)]

    def done(errors: Sequence[ErrorCode]) -> None:
        if not many:
            reply(LeaveGroupResponse(error_code=errors[0]))
            return
        left = [
            MemberResponse(member_id=member_id, group_instance_id=instance_id, error_code=error)
            for (member_id, instance_id), error in zip(identities, errors, strict=True)
        ]
        reply(LeaveGroupResponse(members=left))

    coordinator(services, body.group_id).leave(
        body.group_id, identities, done, lambda error: reply(LeaveGroupResponse(error_code=error.code)), request_bytes=request.kept_bytes
    )


def on_error(body: LeaveGroupRequest, code: int, message: str) -> LeaveGroupResponse:
    return LeaveGroupResponse(error_code=code)


API = Api(LeaveGroupRequest, LeaveGroupResponse, versions=(0, 5), rights=GROUP_MEMBER, handler=replying(handle), on_error=on_error)
