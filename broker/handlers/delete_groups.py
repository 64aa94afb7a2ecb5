"""DeleteGroups (key 42), versions 0-3: delete empty groups and their offsets. v2 flexible · v3 error text."""

from __future__ import annotations

from functools import partial

from broker.coordinator.groups.share.group import ShareGroup
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.groups import coordinator
from broker.serving.permissions import Each, Need, Rule
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from broker.shares.reports.unread import deleted_topics_by_named_group, topics_by_named_group
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.delete_groups import DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse
from chronik._kafka.security.acls import Operation, Resource


def handle(services: Services, request: Request, body: DeleteGroupsRequest, reply: Reply) -> None:
    names = list(dict.fromkeys(body.groups_names))
    results: dict[str, DeletableGroupResult] = {}

    def finish(group_id: str, code: int, message: str = "") -> None:
        results[group_id] = DeletableGroupResult(group_id=group_id, error_code=code, error_message=message or None)
        if len(results) == len(names):
            reply(DeleteGroupsResponse(results=[results[name] for name in names]))

    def deleted(group_id: str, _: None) -> None:
        finish(group_id, ErrorCode.NONE)

    def failed(group_id: str, error: KafkaError) -> None:
        finish(group_id, error.code, error.message)

    async def delete_share_group(group_id: str) -> None:
        try:
            await services.broker.shares.administration.delete_group(group_id)
            deleted(group_id, None)
        except KafkaError as error:
            failed(group_id, error)

    named = {*topics_by_named_group(services.broker.image), *deleted_topics_by_named_group(services.broker.image)}
    if not names:
        reply(DeleteGroupsResponse())
    for group_id in names:
        try:
            machine = coordinator(services, group_id, may_be_empty=True)
            found = machine.find(group_id)
            is_unknown = found is None and group_id not in machine.state.entries
            if isinstance(found, ShareGroup) or (is_unknown and group_id in named):
                services.broker.shares.cluster.tasks.spawn(delete_share_group(group_id))
            else:
                machine.delete_group(group_id, partial(deleted, group_id), partial(failed, group_id), request_bytes=request.kept_bytes)
        except KafkaError as error:
            finish(group_id, error.code, error.message)


def on_error(body: DeleteGroupsRequest, code: int, message: str) -> DeleteGroupsResponse:
    return DeleteGroupsResponse(
        results=[DeletableGroupResult(group_id=name, error_code=code, error_message=message or None) for name in body.groups_names]
    )


API = Api(
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    versions=(0, 3),
    rights=Rule(each=[Each("groups_names", "results", Need(Operation.DELETE, Resource.GROUP))]),
    handler=replying(handle),
    on_error=on_error,
    splits=[Split(("groups_names",), ("results",))],
)
