"""AddOffsetsToTxn (key 25), versions 0-4: add a group's partition of `__consumer_offsets` to a producer's transaction.

v1 same · v2 PRODUCER_FENCED (KIP-588) · v3 flexible · v4 TRANSACTION_ABORTABLE (KIP-890). Clients with transaction.version 2 do not send this
request; TxnOffsetCommit adds the partition.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.coordinator.transactions.machine import Answer
from broker.network.request import Handler, Request
from broker.serving.api import Api
from broker.serving.permissions import Need, Rule
from broker.serving.routes import replying, returning
from broker.serving.services import Services
from broker.serving.transactions import fenced_code
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
from chronik._kafka.protocol.message import Message
from chronik._kafka.security.acls import Operation, Resource


async def _create_topic_and_handle(services: Services, request: Request, body: AddOffsetsToTxnRequest) -> Message:
    """Create `__consumer_offsets` first. FindCoordinator, which creates it otherwise, comes only after this request."""
    await services.broker.coordination.internal_topics.ensure(GROUPS_TOPIC)
    answered: asyncio.Future[Message] = asyncio.get_running_loop().create_future()

    def reply(answer: Message) -> None:
        if not answered.done():
            answered.set_result(answer)

    handle(services, request, body, reply)
    return await answered


def handle(services: Services, request: Request, body: AddOffsetsToTxnRequest, reply: Callable[[Message], None]) -> None:
    def done(answer: Answer) -> None:
        reply(AddOffsetsToTxnResponse(error_code=fenced_code(answer.error, request.api_version)))

    if not body.transactional_id or not body.group_id:
        done(Answer(ErrorCode.INVALID_REQUEST))
        return
    partition = services.broker.coordination.groups.partition_of(body.group_id)
    if partition is None:
        done(Answer(ErrorCode.COORDINATOR_NOT_AVAILABLE))
        return
    producer = (body.producer_id, body.producer_epoch)
    services.broker.transactions.add_partitions(body.transactional_id, producer, [(GROUPS_TOPIC, partition)], done, request_bytes=request.kept_bytes)


def on_error(body: AddOffsetsToTxnRequest, code: int, message: str) -> AddOffsetsToTxnResponse:
    return AddOffsetsToTxnResponse(error_code=code)


def _handler(services: Services, api: Api[AddOffsetsToTxnRequest]) -> Handler:
    now, later = replying(handle)(services, api), returning(_create_topic_and_handle)(services, api)
    return lambda request: now(request) if GROUPS_TOPIC in services.broker.image.topics else later(request)


API = Api(
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
    versions=(0, 4),
    rights=Rule([Need(Operation.WRITE, Resource.TRANSACTIONAL_ID, "transactional_id"), Need(Operation.READ, Resource.GROUP, "group_id")]),
    handler=_handler,
    on_error=on_error,
    steady=True,
)
