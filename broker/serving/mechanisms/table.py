"""The mechanisms of a node, and what their logins share."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from broker.config import Issuer, ListenerConfig
from broker.io.bearer_tokens import BearerVerifier
from broker.security.mechanism import Identity, LoginError, Mechanism
from broker.serving.mechanisms.oauthbearer import OAuthBearer
from broker.serving.mechanisms.plain import Passwords, Plain
from broker.serving.mechanisms.scram import BrokerState, Scram
from chronik._kafka.security.credentials import OAUTHBEARER, PLAIN
from wal.troubles import Troubles


class Mechanisms:
    """`check_password` and `check_token` are for logins without SASL. `hash_thread`: for the hashes of passwords."""

    def __init__(self, broker: BrokerState, troubles: Troubles) -> None:
        self._troubles = troubles
        self._broker = broker
        self._verifiers: dict[Issuer, BearerVerifier] = {}
        passwords = Passwords(lambda: broker.image.users)
        self.check_password = passwords.check
        self.hash_thread = passwords.thread

    def begin(self, name: str, via: ListenerConfig, gone: Callable[[], bool]) -> Mechanism:
        """A login with a mechanism that `via` offers. `gone`: whether the client has disconnected."""
        if name == PLAIN:
            return Plain(partial(self.check_password, via=via, gone=gone))
        if name == OAUTHBEARER:
            return OAuthBearer(self.verifier(via.issuer))
        return Scram(name, self._broker)

    async def check_token(self, token: str, issuer: Issuer | None) -> Identity:
        return await self.verifier(issuer).verify(token)

    def verifier(self, issuer: Issuer | None) -> BearerVerifier:
        if issuer is None:
            raise LoginError("no issuer of tokens is configured")
        if issuer not in self._verifiers:
            self._verifiers[issuer] = BearerVerifier(issuer, self._troubles)
        return self._verifiers[issuer]

    def stop(self) -> None:
        self.hash_thread.shutdown(wait=False, cancel_futures=True)
        for verifier in self._verifiers.values():
            verifier.stop()
