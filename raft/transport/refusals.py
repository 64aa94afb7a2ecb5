"""Explains why a port that is open admits no session or call. gRPC has only texts for that; with unknown ones there is no explanation. Pure."""

from __future__ import annotations

import re

NO_NODE = "no node answers there; use the port of its node_addr, not that of Kafka clients or the admin API, and TLS if that node requires it"
_UNVERIFIED = re.compile(r"CERTIFICATE_VERIFY_FAILED(?:: ([\w -]+))?")
_WRONG_NAME = re.compile(r"Hostname Verification Check failed|is not in peer certificate")
_CLOSED = re.compile(r"failed to connect.*(Socket closed|Connection reset|Broken pipe|_ALERT_)")
_BY_NODE = re.compile(r"(?:FAILED_PRECONDITION|UNAUTHENTICATED): (.+)", re.DOTALL)


def is_closed_at_once(failure: str) -> bool:
    """Whether the port has closed the connection without a reason, as grpcio does when it refuses a certificate."""
    return _CLOSED.search(failure) is not None


def explain(failure: str, uses_tls: bool) -> str:
    """`failure`: "CODE: details" of the last attempt. Returns "" if it shows no refusal."""
    if unverified := _UNVERIFIED.search(failure):
        cause = unverified[1] or "it has expired, or is of another authority"
        return f"this node refuses its certificate ({cause}); renew that, or correct the authorities that this node trusts"
    if _WRONG_NAME.search(failure):
        return "this node refuses its certificate, which lacks the host of this address; add the host to it"
    if "WRONG_VERSION_NUMBER" in failure:
        return "it answers without TLS; check the port, and the TLS settings of both nodes"
    if refused := _BY_NODE.match(failure):
        return f"it refuses this node: {refused[1]}"
    if not is_closed_at_once(failure):
        return ""
    if uses_tls:
        return "it ends the TLS handshake; check whether the certificate of this node has expired, or is of an authority that it does not trust"
    return NO_NODE
