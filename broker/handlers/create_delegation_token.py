"""CreateDelegationToken (key 38), versions 1-3: create a short-lived password for a job. v2 flexible · v3 for another owner (KIP-373)."""

from __future__ import annotations

import asyncio
from secrets import token_hex

from broker.metadata.operations.tokens import CreateToken
from broker.network.request import Request
from broker.security.acls import NAME_CHARACTERS_MAX
from broker.security.delegation import LIFETIME, RENEW_PERIOD, DelegationToken, credentials_of, fingerprint_of, hmac_of
from broker.serving.api import Api
from broker.serving.delegation import USER, change_token, period_ms, requester_of, secret_of
from broker.serving.permissions import Access, Limited, Rule
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.create_delegation_token import CreateDelegationTokenRequest, CreateDelegationTokenResponse
from chronik._kafka.security.acls import Operation, Resource

RENEWERS_MAX = 20


async def handle(services: Services, request: Request, body: CreateDelegationTokenRequest) -> CreateDelegationTokenResponse:
    broker = services.broker
    requester, secret = requester_of(request), secret_of(broker)
    owner = _user(body.owner_principal_type, body.owner_principal_name) if body.owner_principal_name else requester
    if len(body.renewers) > RENEWERS_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"A delegation token has at most {RENEWERS_MAX} renewers.")
    renewers = tuple(_user(one.principal_type, one.principal_name) for one in body.renewers)
    token_id = token_hex(16)
    token_hmac = hmac_of(secret, token_id)
    thread = services.authentication.mechanisms.hash_thread
    credentials = await asyncio.get_running_loop().run_in_executor(thread, credentials_of, token_id, token_hmac)
    if request.connection.closed:  # its user may have been deleted meanwhile
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The connection is closed.")
    now_ms = broker.wall_time_ms()
    end_ms = now_ms + period_ms(broker, LIFETIME, body.max_lifetime_ms)
    expiry_ms = min(end_ms, now_ms + period_ms(broker, RENEW_PERIOD))
    token = DelegationToken(token_id, owner, requester, renewers, now_ms, expiry_ms, end_ms, fingerprint_of(token_hmac), credentials)
    await change_token(broker, CreateToken(token))
    return CreateDelegationTokenResponse(
        principal_type=USER,
        principal_name=owner,
        token_requester_principal_type=USER,
        token_requester_principal_name=requester,
        issue_timestamp_ms=now_ms,
        expiry_timestamp_ms=expiry_ms,
        max_timestamp_ms=end_ms,
        token_id=token_id,
        hmac=token_hmac,
    )


def _user(kind: str | None, name: str) -> str:
    if kind != USER:
        raise KafkaError(ErrorCode.INVALID_PRINCIPAL_TYPE, f"The type of a principal must be {USER}.")
    if not 0 < len(name) <= NAME_CHARACTERS_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"The name of a user has 1 to {NAME_CHARACTERS_MAX} characters.")
    return name


def _limit(access: Access, body: CreateDelegationTokenRequest) -> Limited:
    if body.owner_principal_name and body.owner_principal_name != access.rights.user:
        access.need(Operation.CREATE_TOKENS, Resource.USER, f"{USER}:{body.owner_principal_name}")
    return body, None


def on_error(body: CreateDelegationTokenRequest, code: int, message: str) -> CreateDelegationTokenResponse:
    return CreateDelegationTokenResponse(error_code=code)


API = Api(
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
    versions=(1, 3),
    rights=Rule(limit=_limit, text="a login; for another owner, CREATE_TOKENS on that user"),
    handler=returning(handle),
    on_error=on_error,
)
