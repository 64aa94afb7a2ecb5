"""RenewDelegationToken (key 39), versions 1-2: prolong a delegation token, up to its maximum lifetime. v2 flexible."""

from __future__ import annotations

from broker.metadata.operations.tokens import SetTokenExpiry
from broker.network.request import Request
from broker.security.delegation import RENEW_PERIOD, fingerprint_of
from broker.serving.api import Api
from broker.serving.delegation import change_token, period_ms, requester_of
from broker.serving.permissions import in_handler
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.protocol._generated.renew_delegation_token import RenewDelegationTokenRequest, RenewDelegationTokenResponse


async def handle(services: Services, request: Request, body: RenewDelegationTokenRequest) -> RenewDelegationTokenResponse:
    wanted_ms = period_ms(services.broker, RENEW_PERIOD, body.renew_period_ms)
    change = SetTokenExpiry(fingerprint_of(bytes(body.hmac)), requester_of(request), wanted_ms)
    return RenewDelegationTokenResponse(expiry_timestamp_ms=await change_token(services.broker, change))


def on_error(body: RenewDelegationTokenRequest, code: int, message: str) -> RenewDelegationTokenResponse:
    return RenewDelegationTokenResponse(error_code=code)


API = Api(
    RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
    versions=(1, 2),
    rights=in_handler("a login as owner, requester or renewer"),
    handler=returning(handle),
    on_error=on_error,
)
