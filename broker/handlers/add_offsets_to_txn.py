"""AddOffsetsToTxn (key 25), versions 0-4: add a group's partition of `__consumer_offsets` to a producer's transaction.

v1 same · v2 PRODUCER_FENCED (KIP-588) · v3 flexible · v4 TRANSACTION_ABORTABLE (KIP-890). Clients with transaction.version 2 do not send this
request; TxnOffsetCommit adds the partition.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.coordinator.transactions.machine import Answer
from broker.errors import ErrorCode
from broker.handlers.routes import callback_route, limited
from broker.handlers.services import Services
from broker.handlers.transactions import fenced_code
from broker.network.request import Request, Route
from broker.protocol._generated.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
from broker.protocol.message import Message

KEY = 25
VERSIONS = (0, 4)


def route(services: Services) -> Route:
    ordinary = callback_route(services, KEY, VERSIONS, AddOffsetsToTxnRequest, handle, on_error)
    handle_now = ordinary.handle

    def run(request: Request) -> Coroutine[Any, Any, None] | None:
        if GROUPS_TOPIC in services.broker.image.topics:
            return handle_now(request)
        body, _ = AddOffsetsToTxnRequest.decode(request.buffer, request.position, request.api_version)  # the buffer is reused after this call
        return _create_topic_and_handle(services, request, body)

    ordinary.handle = run
    return ordinary


async def _create_topic_and_handle(services: Services, request: Request, body: AddOffsetsToTxnRequest) -> None:
    """Create `__consumer_offsets` first. FindCoordinator, which creates it otherwise, comes only after this request."""
    request.error_response = lambda code, message: on_error(body, code, message).encode(request.api_version)
    limited(services, request, body, on_error)
    await services.broker.coordination.internal_topics.ensure(GROUPS_TOPIC)
    answered: asyncio.Future[Message] = asyncio.get_running_loop().create_future()

    def reply(answer: Message) -> None:
        if not answered.done():
            answered.set_result(answer)

    handle(services, request, body, reply)
    request.reply((await answered).encode(request.api_version))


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
    services.broker.transactions.add_partitions(body.transactional_id, producer, [(GROUPS_TOPIC, partition)], done)


def on_error(body: AddOffsetsToTxnRequest, code: int, message: str) -> AddOffsetsToTxnResponse:
    return AddOffsetsToTxnResponse(error_code=code)
