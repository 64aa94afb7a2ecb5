"""The headers of `/health/live` with which a port shows its cluster to a client that has sent no credential yet."""

from __future__ import annotations

PROBE = "/health/live"
FINGERPRINT = "Chronik-Cluster"
"""The `fingerprint` of `raft.core.cluster_id`. It is missing while the node knows no cluster."""
REGISTRY_PORT = "Chronik-Registry-Port"
"""Only on the admin port of a node that has a schema registry."""


def identity_headers(fingerprint: str, registry_port: int = 0) -> dict[str, str]:
    """Return those of the headers that have a value."""
    values = {FINGERPRINT: fingerprint, REGISTRY_PORT: registry_port}
    return {name: str(value) for name, value in values.items() if value}
