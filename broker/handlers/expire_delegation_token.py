"""ExpireDelegationToken (key 40), versions 1-2: end a delegation token, now or after a period. v2 flexible."""

from __future__ import annotations

from broker.metadata.operations.tokens import SetTokenExpiry
from broker.network.request import Request
from broker.security.delegation import fingerprint_of
from broker.serving.api import Api
from broker.serving.delegation import change_token, requester_of
from broker.serving.permissions import in_handler
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.protocol._generated.expire_delegation_token import ExpireDelegationTokenRequest, ExpireDelegationTokenResponse


async def handle(services: Services, request: Request, body: ExpireDelegationTokenRequest) -> ExpireDelegationTokenResponse:
    change = SetTokenExpiry(fingerprint_of(bytes(body.hmac)), requester_of(request), body.expiry_time_period_ms)
    return ExpireDelegationTokenResponse(expiry_timestamp_ms=await change_token(services.broker, change))


def on_error(body: ExpireDelegationTokenRequest, code: int, message: str) -> ExpireDelegationTokenResponse:
    return ExpireDelegationTokenResponse(error_code=code)


API = Api(
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
    versions=(1, 2),
    rights=in_handler("a login as owner, requester or renewer"),
    handler=returning(handle),
    on_error=on_error,
)
