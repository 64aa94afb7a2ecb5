"""UnregisterBroker (key 64), version 0: remove a stopped broker from the cluster. Its data directory is never accepted again.

Any broker accepts the request and forwards it to the controller. A running broker is not removed, because it would register again.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from chronik._kafka.security.acls import Operation

TIMEOUT_MS = 30_000


async def handle(services: Services, request: Request, body: UnregisterBrokerRequest) -> UnregisterBrokerResponse:
    await services.broker.controller.unregister_broker(body.broker_id, TIMEOUT_MS)
    return UnregisterBrokerResponse(error_message=None)


def on_error(body: UnregisterBrokerRequest, code: int, message: str) -> UnregisterBrokerResponse:
    return UnregisterBrokerResponse(error_code=code, error_message=message or ErrorCode(code).name)


API = Api(
    UnregisterBrokerRequest,
    UnregisterBrokerResponse,
    versions=(0, 0),
    rights=on_cluster(Operation.ALTER),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(UnregisterBrokerResponse),
)
