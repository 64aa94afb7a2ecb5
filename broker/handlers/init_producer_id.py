"""InitProducerId (key 22), versions 0-5: assign id and epoch to an idempotent or transactional producer.

v1 same · v2 flexible · v3 the producer's present id and epoch (KIP-360) · v4 PRODUCER_FENCED · v5 TRANSACTION_ABORTABLE (KIP-890). Without a
transactional id, every call returns a new producer id with epoch 0, as in Kafka. With one, the coordinator fences older producers and aborts their
open transaction.
"""

from __future__ import annotations

import asyncio
from typing import Any

from broker.coordinator.transactions.machine import Answer
from broker.coordinator.transactions.state import NO_EPOCH, NO_PRODUCER_ID
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.permissions import Access, Limited, Rule
from broker.serving.routes import returning
from broker.serving.services import Services
from broker.serving.transactions import fenced_code
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from chronik._kafka.security.acls import Operation, Resource

FIRST_VERSION_RECOVERS = 3
FIRST_VERSION_FENCED = 4


async def handle(services: Services, request: Request, body: InitProducerIdRequest) -> InitProducerIdResponse:
    if body.transactional_id is None:
        return InitProducerIdResponse(producer_id=await services.broker.controller.allocate_producer_id(), producer_epoch=0)
    if not body.transactional_id or (body.producer_id == NO_PRODUCER_ID) != (body.producer_epoch == NO_EPOCH):
        return _failed(ErrorCode.INVALID_REQUEST)
    expected = None if body.producer_id == NO_PRODUCER_ID else (body.producer_id, body.producer_epoch)
    future: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
    services.broker.transactions.init_producer(
        body.transactional_id,
        body.transaction_timeout_ms,
        expected,
        lambda answer: None if future.done() else future.set_result(answer),
        can_recover=request.api_version >= FIRST_VERSION_RECOVERS,
    )
    answer = await future
    if answer.error:
        return _failed(fenced_code(answer.error, request.api_version, FIRST_VERSION_FENCED))
    return InitProducerIdResponse(producer_id=answer.producer_id, producer_epoch=answer.epoch)


def on_error(body: InitProducerIdRequest, code: int, message: str) -> InitProducerIdResponse:
    return _failed(code)


def error_body(version: int, code: int) -> bytes:
    return _failed(code).encode(version)


def _failed(code: int) -> InitProducerIdResponse:
    return InitProducerIdResponse(error_code=code, producer_id=NO_PRODUCER_ID, producer_epoch=NO_EPOCH)


def _producer(access: Access, body: Any) -> Limited:
    """A producer without transactions needs the right to write to any topic (KIP-679)."""
    if body.transactional_id is not None:
        access.need(Operation.WRITE, Resource.TRANSACTIONAL_ID, body.transactional_id)
    elif not access.rights.may_somewhere(Operation.WRITE, Resource.TOPIC):
        access.need(Operation.IDEMPOTENT_WRITE, Resource.CLUSTER)
    return body, None


API = Api(
    InitProducerIdRequest,
    InitProducerIdResponse,
    versions=(0, 5),
    rights=Rule(limit=_producer, text="WRITE on the transactional id; without one, IDEMPOTENT_WRITE on the cluster or WRITE on any topic"),
    handler=returning(handle),
    on_error=on_error,
    error_body=error_body,
)
