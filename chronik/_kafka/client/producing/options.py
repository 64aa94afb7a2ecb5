"""The options of a producer."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.producing.identity import Identity, request_identity


class ProducerOptions(NamedTuple):
    """How long a producer waits, how much it holds, and what it does about a missing topic."""

    timeout_s: float | None = None
    """Of a delivery. None: that of the client."""
    outlasts_outage: bool = False
    """Wait for a cluster that was reached before, even if no broker is left."""
    buffer_bytes: int | None = None
    """Beyond so many bytes of waiting records, a delivery is refused."""
    create_topic: Callable[[Client, str], None] | None = None
    """Requests a missing topic, and need not wait for its leaders."""
    new_identity: Callable[[Client], Identity] = request_identity
    """Gets a producer id that no other producer has."""
