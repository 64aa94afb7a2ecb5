"""Decides by its name whether a trusted certificate is that of a node, as Kafka's authorizer does with `super.users`."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache

from broker.config import Peers
from broker.security.principals import subject_of, user_of


def certificate_refusal(peers: Peers, own_chain: bytes) -> Callable[[bytes], str] | None:
    """A function from a certificate (PEM) to why it is refused, or "". None: all trusted certificates are nodes."""
    if not peers.principal_rules:
        return None
    own = ""
    with suppress(ValueError):  # the other nodes report it
        own = _user(own_chain, peers.principal_rules)
    if own not in peers.super_users and not peers.trust_is_shared:
        return None

    @lru_cache(maxsize=1024)
    def refusal(certificate: bytes) -> str:
        try:
            user = _user(certificate, peers.principal_rules)
        except ValueError as error:
            return str(error)
        return "" if user == own or user in peers.super_users else f"its certificate names {user!r:.300}; if that is a node, add it to super.users"

    return refusal


def _user(chain: bytes, rules: str) -> str:
    first = re.search(rb"-----BEGIN CERTIFICATE-----([^-]*)", chain)
    if first is None:
        raise ValueError("the certificate is not in PEM format")
    return user_of(subject_of(b64decode(first[1])), rules)
