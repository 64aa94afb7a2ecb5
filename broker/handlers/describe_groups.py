"""DescribeGroups (key 15), versions 0-6: return state, members and assignments of groups.

v3 authorized operations · v4 static members · v5 flexible · v6 GROUP_ID_NOT_FOUND with a message (KIP-1043); earlier versions describe an unknown
group as Dead.
"""

from __future__ import annotations

from broker.coordinator.groups.group import GroupState
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.groups import coordinator
from broker.serving.permissions import Each, Need, Rule, allowed_operations
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.describe_groups import DescribedGroup, DescribedGroupMember, DescribeGroupsRequest, DescribeGroupsResponse
from chronik._kafka.security.acls import Operation, Resource

FIRST_VERSION_NOT_FOUND = 6


def handle(services: Services, request: Request, body: DescribeGroupsRequest, reply: Reply) -> None:
    groups = [_describe(services, request.api_version, group_id) for group_id in body.groups]
    if body.include_authorized_operations:
        rights = services.authorizer.rights(request.connection)
        for group in groups:
            if not group.error_code:
                group.authorized_operations = allowed_operations(rights, Resource.GROUP, group.group_id)
    reply(DescribeGroupsResponse(groups=groups))


def _describe(services: Services, version: int, group_id: str) -> DescribedGroup:
    try:
        found = coordinator(services, group_id, may_be_empty=True).describe(group_id)
    except KafkaError as error:
        return _failed(group_id, error.code, error.message or None)
    if found is None:
        if version >= FIRST_VERSION_NOT_FOUND:
            return _failed(group_id, ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group_id} not found.", GroupState.DEAD.value)
        return _failed(group_id, ErrorCode.NONE, None, GroupState.DEAD.value)
    return DescribedGroup(
        error_message=None,
        group_id=group_id,
        group_state=found.state,
        protocol_type=found.protocol_type,
        protocol_data=found.protocol,
        members=[
            DescribedGroupMember(
                member_id=member.member_id,
                group_instance_id=member.instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                member_metadata=member.metadata,
                member_assignment=member.assignment,
            )
            for member in found.members
        ],
    )


def _failed(group_id: str, code: int, message: str | None, state: str = "") -> DescribedGroup:
    return DescribedGroup(error_code=code, error_message=message, group_id=group_id, group_state=state)


def on_error(body: DescribeGroupsRequest, code: int, message: str) -> DescribeGroupsResponse:
    return DescribeGroupsResponse(groups=[_failed(group_id, code, message or None) for group_id in body.groups])


API = Api(
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    versions=(0, 6),
    rights=Rule(each=[Each("groups", "groups", Need(Operation.DESCRIBE, Resource.GROUP))]),
    handler=replying(handle),
    reads_leaders=True,
    on_error=on_error,
    splits=[Split(("groups",), ("groups",), expanding=(("groups",), 1))],
)
