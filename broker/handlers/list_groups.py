"""ListGroups (key 16), versions 0-5: list the groups that this broker coordinates.

v3 flexible · v4 filter by state (KIP-518) · v5 by type (KIP-848).
"""

from __future__ import annotations

from functools import partial

from broker.io.steps import Steps
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.long_responses import Build
from broker.serving.permissions import in_handler
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.list_groups import ListedGroup, ListGroupsRequest, ListGroupsResponse
from chronik._kafka.security.acls import Operation, Resource


def handle(services: Services, request: Request, body: ListGroupsRequest) -> Build:
    return partial(_build, services, request, body)


def _build(services: Services, request: Request, body: ListGroupsRequest) -> Steps[ListGroupsResponse]:
    rights = services.authorizer.rights(request.connection)
    if rights is not None and rights.may(Operation.DESCRIBE, Resource.CLUSTER):
        rights = None  # all groups are listed
    states = {state.lower() for state in body.states_filter}
    types = {name.lower() for name in body.types_filter}
    found: list[ListedGroup] = []
    error = ErrorCode.NONE
    for machine in services.broker.coordination.groups.leading():
        try:
            groups = machine.list_groups()
        except KafkaError as refused:
            if refused.code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
                error = refused.code  # the groups of the other coordinators are returned nevertheless
            continue
        for group in groups:
            yield 1
            wanted = (not states or group.state.lower() in states) and (not types or group.group_type in types)
            if wanted and (rights is None or rights.may(Operation.DESCRIBE, Resource.GROUP, group.group_id)):
                found.append(
                    ListedGroup(group_id=group.group_id, protocol_type=group.protocol_type, group_state=group.state, group_type=group.group_type)
                )
    return ListGroupsResponse(error_code=error, groups=found)


def on_error(body: ListGroupsRequest, code: int, message: str) -> ListGroupsResponse:
    return ListGroupsResponse(error_code=code)


API = Api(
    ListGroupsRequest,
    ListGroupsResponse,
    versions=(0, 5),
    rights=in_handler("DESCRIBE on the cluster or each group; others are hidden"),
    handler=returning(handle),
    reads_leaders=True,
    on_error=on_error,
)
