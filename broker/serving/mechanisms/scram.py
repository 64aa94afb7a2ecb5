"""SCRAM, for the users and the delegation tokens of the cluster."""

from __future__ import annotations

from collections.abc import Mapping
from secrets import token_urlsafe
from typing import Protocol

from broker.metadata.image import MetadataImage
from broker.security.delegation import SECRET_KEY
from broker.security.mechanism import CHANGED, Identity, LoginError, Step
from broker.security.scram import ScramExchange
from chronik._kafka.security.credentials import Credentials


class BrokerState(Protocol):
    """What mechanisms read of the node."""

    @property
    def image(self) -> MetadataImage: ...

    @property
    def settings(self) -> Mapping[str, object]: ...

    def wall_time_ms(self) -> int: ...


class Scram:
    """Clients can wait for hours between two messages, so the user or token is looked up again at the end."""

    def __init__(self, mechanism: str, broker: BrokerState) -> None:
        self._mechanism = mechanism
        self._broker = broker
        self._exchange = ScramExchange(mechanism, broker.image.users, token_urlsafe(24), broker.image.cluster_id, self._token_credentials)

    async def respond(self, message: bytes) -> Step:
        answer = self._exchange.respond(message)
        if not self._exchange.complete:
            return Step(answer)
        return Step(answer, self._owner() if self._exchange.with_token else self._user())

    def _user(self) -> Identity:
        user = self._exchange.user
        if self._broker.image.users.get(user, {}).get(self._mechanism) != self._exchange.credential:
            raise LoginError(CHANGED)
        return Identity(user)

    def _owner(self) -> Identity:
        token, now_ms = self._broker.image.tokens.get(self._exchange.user), self._broker.wall_time_ms()
        if token is None or not token.is_valid(str(self._broker.settings.get(SECRET_KEY) or ""), now_ms):
            raise LoginError(f"the delegation token has expired, or was made with another {SECRET_KEY}")
        return Identity(token.owner, "delegation", token.expiry_ms - now_ms, token.token_id)

    def _token_credentials(self, token_id: str) -> Credentials:
        token = self._broker.image.tokens.get(token_id)
        return {} if token is None else {token_id: token.credentials}
