"""Cluster ids: 16 bytes, stored in hex. Each forced recovery (`chronik admin force-membership`) adds one to the last four.

So the nodes that a recovery left behind have another cluster id than the recovered cluster, and no session between them is possible.

Clients get the id in Kafka's form, base64, if it begins with `_MARK`. Clusters from before 0.7.0 have 16 random bytes, and keep showing them in hex:
outboxes, mirrors and exports have stored that text.
"""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from hashlib import sha256

_PREFIX = "Chronik-"
_MARK = urlsafe_b64decode(_PREFIX)
_COUNTER_BYTES = 4
_COUNTER_RANGE = 1 << 8 * _COUNTER_BYTES


def new_cluster_id(random_bytes: bytes) -> bytes:
    """The id of a new cluster, from 16 random bytes."""
    return _MARK + random_bytes[len(_MARK) :]


def shown_id(stored: str) -> str:
    """The id as clients and operators see it. `stored`: in hex, or "" before there is one."""
    if not stored.startswith(_MARK.hex()):
        return stored
    return urlsafe_b64encode(bytes.fromhex(stored)).decode().rstrip("=")


def fingerprint(shown: str) -> str:
    """Return a digest of the id for clients that have not logged in, or "" before there is an id. It tells clusters apart, and is no secret."""
    return sha256(shown.encode()).hexdigest()[:32] if shown else ""


def id_from_text(text: str) -> bytes:
    """The id that `text` names, as it is shown or in hex."""
    return urlsafe_b64decode(text + "==") if text.startswith(_PREFIX) else bytes.fromhex(text)


def next_recovery(cluster_id: bytes) -> bytes:
    """The id of the cluster after one more forced recovery."""
    return cluster_id[:-_COUNTER_BYTES] + ((_counter(cluster_id) + 1) % _COUNTER_RANGE).to_bytes(_COUNTER_BYTES, "big")


def is_recovery_of(newer: bytes, older: bytes) -> bool:
    """Whether `newer` is the cluster `older` after one or more forced recoveries. False if either is empty."""
    if len(newer) != len(older) or not newer or newer[:-_COUNTER_BYTES] != older[:-_COUNTER_BYTES]:
        return False
    return 0 < (_counter(newer) - _counter(older)) % _COUNTER_RANGE < _COUNTER_RANGE // 2


def _counter(cluster_id: bytes) -> int:
    return int.from_bytes(cluster_id[-_COUNTER_BYTES:], "big")
