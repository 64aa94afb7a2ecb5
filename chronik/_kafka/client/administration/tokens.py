"""Delegation tokens: create, list, renew and expire. Works with any Kafka-compatible cluster."""

from __future__ import annotations

from collections.abc import Sequence

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import check
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.create_delegation_token import CreatableRenewers, CreateDelegationTokenRequest, CreateDelegationTokenResponse
from chronik._kafka.protocol._generated.describe_delegation_token import (
    DescribedDelegationToken,
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)
from chronik._kafka.protocol._generated.expire_delegation_token import ExpireDelegationTokenRequest, ExpireDelegationTokenResponse
from chronik._kafka.protocol._generated.renew_delegation_token import RenewDelegationTokenRequest, RenewDelegationTokenResponse

_REASONS: dict[int, str] = {
    ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED: "set delegation.token.secret.key on all nodes",
    ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH: "only its owner, requester and renewers may do that",
    ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED: "log in with a password, a certificate or a bearer token",
    ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED: "this needs the right create-tokens on the owner",
    ErrorCode.INVALID_REQUEST: "there are too many renewers, or a name is empty or too long",
    ErrorCode.POLICY_VIOLATION: "there are too many tokens; expire some",
    ErrorCode.UNSUPPORTED_VERSION: "upgrade all nodes first",
}
"""The responses have no texts."""


def create(client: Client, owner: str | None, renewers: Sequence[str], lifetime_ms: int) -> CreateDelegationTokenResponse:
    """`owner` None: the user of the client. `lifetime_ms` -1: the longest."""
    request = CreateDelegationTokenRequest(
        renewers=[CreatableRenewers(principal_type="User", principal_name=name.removeprefix("User:")) for name in renewers],
        max_lifetime_ms=lifetime_ms,
    )
    if owner:
        request.owner_principal_type, request.owner_principal_name = "User", owner.removeprefix("User:")
    found = client.retry(lambda: client.any().ask(request, CreateDelegationTokenResponse), repeatable=False)
    _check(found.error_code, "create a token")
    return found


def find(client: Client) -> list[DescribedDelegationToken]:
    """Those that the client may see."""
    found = client.retry(lambda: client.any().ask(DescribeDelegationTokenRequest(owners=None), DescribeDelegationTokenResponse))
    _check(found.error_code, "list tokens")
    return found.tokens


def renew(client: Client, hmac: bytes, period_ms: int) -> int:
    """Returns the time of expiry. `period_ms` -1: the longest."""
    request = RenewDelegationTokenRequest(hmac=hmac, renew_period_ms=period_ms)
    found = client.retry(lambda: client.any().ask(request, RenewDelegationTokenResponse))
    _check(found.error_code, "renew the token")
    return found.expiry_timestamp_ms


def expire(client: Client, hmac: bytes) -> None:
    request = ExpireDelegationTokenRequest(hmac=hmac, expiry_time_period_ms=-1)
    found = client.retry(lambda: client.any().ask(request, ExpireDelegationTokenResponse), repeatable=False)
    _check(found.error_code, "expire the token")


def _check(code: int, what: str) -> None:
    check(code, what, _REASONS.get(code))
