"""Shared code of the delegation token handlers."""

from __future__ import annotations

from broker.metadata.levels import DELEGATION_TOKENS
from broker.metadata.operations.draft import check_level
from broker.metadata.operations.tokens import CreateToken, SetTokenExpiry
from broker.network.request import Request
from broker.security.delegation import SECRET_KEY
from broker.serving.broker import Broker
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode, KafkaError

TIMEOUT_MS = 30_000
PERIOD_MS_MAX = 100 * 365 * 86_400_000
"""Settings may be the largest long, to which no time can be added."""
USER = "User"
"""The only type of principal."""


def requester_of(request: Request) -> str:
    """Raises KafkaError without a login of the user's own: with a token, a job could prolong its access for ever."""
    session = request.connection.session
    if session is None or not session.user or session.token_id:
        raise KafkaError(ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, "Log in with a password, a certificate or a bearer token.")
    return session.user


def secret_of(broker: Broker) -> str:
    """Raises KafkaError if there is none."""
    secret = broker.settings.get(SECRET_KEY)
    if not secret:
        raise KafkaError(ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED, f"Delegation tokens need {SECRET_KEY} on all nodes.")
    return str(secret)


def period_ms(broker: Broker, setting: str, wanted_ms: int = 0) -> int:
    """The setting is the default and the limit."""
    return min(int_setting(broker.settings, setting), wanted_ms if wanted_ms > 0 else PERIOD_MS_MAX, PERIOD_MS_MAX)


async def change_token(broker: Broker, operation: CreateToken | SetTokenExpiry) -> int:
    """Returns the `value` of the result. Raises KafkaError."""
    secret_of(broker)
    check_level(broker.image, DELEGATION_TOKENS)  # an older leader could not even read the operation
    return (await broker.controller.submit(operation, TIMEOUT_MS)).value
