"""The login of one connection."""

from __future__ import annotations

from broker.security.mechanism import LoginError, Mechanism, Source


class Session:
    """`user`: who has logged in, "" = nobody yet. `mechanism`: of the login in progress, "" = there is none.

    `exchange`: its state. `refusal`: it has failed.
    `bare`: its messages have no headers, as SaslHandshake 0 wants it.
    `end_ms`: when the client must log in again, 0 = never; `ends_with`: why. `source`: where the user is known from. For connections of the
    gateway process it is "gateway", or "node" if no ACLs apply. `token_id`: of its delegation token.
    """

    __slots__ = ("bare", "end_ms", "ends_with", "exchange", "mechanism", "refusal", "source", "token_id", "user")

    def __init__(self) -> None:
        self.user = self.mechanism = self.token_id = self.ends_with = ""
        self.exchange: Mechanism | None = None
        self.refusal: LoginError | None = None
        self.bare = False
        self.end_ms = 0
        self.source: Source = "cluster"
