"""SaslHandshake (key 17), versions 0-1: name the mechanism of the login that follows; returns the enabled ones.

v0 the login follows without headers · v1 it follows in SaslAuthenticate requests (KIP-152). Never flexible.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import ANY_SIZE, Api
from broker.serving.permissions import OPEN
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.protocol._generated.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse


def handle(services: Services, request: Request, body: SaslHandshakeRequest) -> SaslHandshakeResponse:
    return services.authentication.begin(request, body.mechanism)


def on_error(body: SaslHandshakeRequest, code: int, message: str) -> SaslHandshakeResponse:
    return SaslHandshakeResponse(error_code=code)


API = Api(
    SaslHandshakeRequest,
    SaslHandshakeResponse,
    versions=(0, 1),
    rights=OPEN,
    handler=returning(handle),
    on_error=on_error,
    urgent_bytes=ANY_SIZE,
    steady=True,
)
