"""The options of a producer that waits out failures instead of reporting them."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from chronik._kafka.client.connection.client import Client


class Patience(NamedTuple):
    """For a producer that runs as long as its application. It waits for a cluster that it has reached before, even if no broker is left.

    `timeout_s` replaces the client's for deliveries. Beyond `buffer_bytes` of waiting records, a delivery is refused.
    `create` requests a missing topic, and need not wait for its leaders.
    """

    timeout_s: float
    buffer_bytes: int
    create: Callable[[Client, str], None]
