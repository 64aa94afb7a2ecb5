"""DescribeDelegationToken (key 41), versions 1-3: list delegation tokens, with their passwords. v2 flexible · v3 requester (KIP-373)."""

from __future__ import annotations

from functools import partial

from broker.io.steps import Steps
from broker.network.request import Request
from broker.security.acls import Rights
from broker.security.delegation import DelegationToken, hmac_of
from broker.serving.api import Api
from broker.serving.delegation import USER, requester_of, secret_of
from broker.serving.long_responses import Build
from broker.serving.permissions import in_handler
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.protocol._generated.describe_delegation_token import (
    DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)
from chronik._kafka.security.acls import Operation, Resource


def handle(services: Services, request: Request, body: DescribeDelegationTokenRequest) -> Build:
    requester_of(request)
    wanted = None if body.owners is None else {one.principal_name for one in body.owners if one.principal_type == USER}
    return partial(_build, services, secret_of(services.broker), services.authorizer.rights(request.connection), wanted)


def _build(services: Services, secret: str, rights: Rights | None, wanted: set[str] | None) -> Steps[DescribeDelegationTokenResponse]:
    now_ms = services.broker.wall_time_ms()
    found = []
    for token in services.broker.image.tokens.values():
        selected = wanted is None or not wanted.isdisjoint(token.users)
        if selected and _may_see(rights, token) and token.is_valid(secret, now_ms):
            found.append(_describe(token, secret))
        yield 10 + len(token.renewers)
    return DescribeDelegationTokenResponse(tokens=found)


def _may_see(rights: Rights | None, token: DelegationToken) -> bool:
    return (
        rights is None
        or rights.user in token.users
        or rights.may(Operation.DESCRIBE, Resource.DELEGATION_TOKEN, token.token_id)
        or rights.may(Operation.DESCRIBE_TOKENS, Resource.USER, f"{USER}:{token.owner}")
    )


def _describe(token: DelegationToken, secret: str) -> DescribedDelegationToken:
    return DescribedDelegationToken(
        principal_type=USER,
        principal_name=token.owner,
        token_requester_principal_type=USER,
        token_requester_principal_name=token.requester,
        issue_timestamp=token.issued_ms,
        expiry_timestamp=token.expiry_ms,
        max_timestamp=token.end_ms,
        token_id=token.token_id,
        hmac=hmac_of(secret, token.token_id),
        renewers=[DescribedDelegationTokenRenewer(principal_type=USER, principal_name=name) for name in token.renewers],
    )


def on_error(body: DescribeDelegationTokenRequest, code: int, message: str) -> DescribeDelegationTokenResponse:
    return DescribeDelegationTokenResponse(error_code=code)


API = Api(
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
    versions=(1, 3),
    rights=in_handler("a login; for tokens of others, DESCRIBE on the token or DESCRIBE_TOKENS on its owner"),
    handler=returning(handle),
    on_error=on_error,
)
