"""EndTxn (key 26), versions 0-5: commit or abort a producer's transaction.

v1 same · v2 PRODUCER_FENCED (KIP-588) · v3 flexible · v4 TRANSACTION_ABORTABLE · v5 bumps the producer epoch and returns the new id and epoch
(KIP-890). The response is sent when the decision is committed; the transaction markers are written afterwards.
"""

from __future__ import annotations

from broker.coordinator.transactions.machine import Answer
from broker.coordinator.transactions.state import VERSION_EPOCH_BUMP
from broker.coordinator.transactions.survivors import MUST_ABORT
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.permissions import Need, Rule
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from broker.serving.transactions import fenced_code
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.end_txn import EndTxnRequest, EndTxnResponse
from chronik._kafka.security.acls import Operation, Resource

FIRST_VERSION_ABORTABLE = 4
FIRST_VERSION_EPOCH_BUMP = 5


def handle(services: Services, request: Request, body: EndTxnRequest, reply: Reply) -> None:
    version = request.api_version

    def done(answer: Answer) -> None:
        if answer.error is MUST_ABORT and version >= FIRST_VERSION_ABORTABLE:
            reply(EndTxnResponse(error_code=ErrorCode.TRANSACTION_ABORTABLE))
        elif answer.error:
            reply(EndTxnResponse(error_code=fenced_code(answer.error, version)))
        elif version >= FIRST_VERSION_EPOCH_BUMP:
            reply(EndTxnResponse(producer_id=answer.producer_id, producer_epoch=answer.epoch))
        else:
            reply(EndTxnResponse())

    if not body.transactional_id:
        done(Answer(ErrorCode.INVALID_REQUEST))
        return
    client_version = VERSION_EPOCH_BUMP if version >= FIRST_VERSION_EPOCH_BUMP else 0
    services.broker.transactions.end(
        body.transactional_id, (body.producer_id, body.producer_epoch), body.committed, client_version, done, request_bytes=request.kept_bytes
    )


def on_error(body: EndTxnRequest, code: int, message: str) -> EndTxnResponse:
    return EndTxnResponse(error_code=code)


API = Api(
    EndTxnRequest,
    EndTxnResponse,
    versions=(0, 5),
    rights=Rule([Need(Operation.WRITE, Resource.TRANSACTIONAL_ID, "transactional_id")]),
    handler=replying(handle),
    on_error=on_error,
    steady=True,
)
