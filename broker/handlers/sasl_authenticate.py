"""SaslAuthenticate (key 36), versions 0-2: log in with PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER, in one or two steps.

v1 lifetime of the session (KIP-368) · v2 flexible. `broker.serving.authentication` does the work.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import ANY_SIZE, Api
from broker.serving.permissions import OPEN
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.protocol._generated.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse


async def handle(services: Services, request: Request, body: SaslAuthenticateRequest) -> SaslAuthenticateResponse:
    return await services.authentication.respond(request, bytes(body.auth_bytes))


def on_error(body: SaslAuthenticateRequest, code: int, message: str) -> SaslAuthenticateResponse:
    return SaslAuthenticateResponse(error_code=code, error_message=message or None)


API = Api(
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
    versions=(0, 2),
    rights=OPEN,
    handler=returning(handle),
    on_error=on_error,
    urgent_bytes=ANY_SIZE,
    steady=True,
)
