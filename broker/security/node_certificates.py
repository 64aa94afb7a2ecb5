"""The names in the certificates of nodes. As with Kafka's authorizer, `super.users` decides whether a trusted certificate is that of a node."""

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


def name_in(certificate: bytes) -> str:
    """A host name that fits the certificate (DER). Raises ValueError."""
    from cryptography import x509  # slow to import

    parsed, names = x509.load_der_x509_certificate(certificate), list[str]()
    with suppress(x509.ExtensionNotFound):
        others = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        names += [name.replace("*", "node") for name in others.get_values_for_type(x509.DNSName)]
        names += [f"[{one}]" if one.version == 6 else str(one) for one in others.get_values_for_type(x509.IPAddress)]
    names += [str(one.value).replace("*", "node") for one in parsed.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
    if not names:
        raise ValueError("it has neither a common name nor a host name")
    return names[0]


def _user(chain: bytes, rules: str) -> str:
    first = re.search(rb"-----BEGIN CERTIFICATE-----([^-]*)", chain)
    if first is None:
        raise ValueError("the certificate is not in PEM format")
    return user_of(subject_of(b64decode(first[1])), rules)
