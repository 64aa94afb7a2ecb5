"""Combines the subscriptions that match a client. Keeps no state per client, so a client may ask one broker and push to another."""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple
from zlib import crc32

from broker.network.request import Request
from broker.settings import int_setting
from broker.settings.client_metrics import DEFAULT_INTERVAL_MS, ClientTraits, Subscription, subscription_of
from chronik._base.address import canonical_host, host_of
from chronik._kafka.errors import KafkaError

ALL_METRICS = "*"
CLIENT_ID_CHARACTERS_MAX = 255
PUSH_BYTES_MAX = 1024 * 1024


class Wanted(NamedTuple):
    """What one client is to push. Its id changes with the content, which makes the client ask again."""

    prefixes: tuple[str, ...]
    interval_ms: int

    @property
    def subscription_id(self) -> int:
        return crc32(f"{self.interval_ms},{','.join(self.prefixes)}".encode()) >> 1

    def includes(self, metric: str) -> bool:
        return self.prefixes == (ALL_METRICS,) or metric.startswith(self.prefixes)


def push_bytes_max(settings: Mapping[str, object]) -> int:
    return min(int_setting(settings, "telemetry.max.bytes"), PUSH_BYTES_MAX)


def traits_of(request: Request, instance_id: bytes) -> ClientTraits:
    connection = request.connection
    return ClientTraits(
        urlsafe_b64encode(instance_id).decode().rstrip("="),
        (request.client_id or "")[:CLIENT_ID_CHARACTERS_MAX],
        *connection.software,
        canonical_host(host_of(connection.peer)),
        connection.peer.rpartition(":")[2],
    )


class Subscriptions:
    """The compiled form of `MetadataImage.client_metrics`."""

    def __init__(self) -> None:
        self._stored: Mapping[str, Mapping[str, str]] = {}
        self._compiled: list[Subscription] = []

    def wanted_from(self, client: ClientTraits, stored: Mapping[str, Mapping[str, str]]) -> Wanted:
        if stored is not self._stored:
            self._stored, self._compiled = stored, []
            for configs in stored.values():
                with suppress(KafkaError):  # only another version can have stored it
                    self._compiled.append(subscription_of(configs))
        matching = [one for one in self._compiled if one.matches(client)]
        prefixes = {prefix for one in matching for prefix in one.prefixes}
        interval_ms = min((one.interval_ms for one in matching), default=DEFAULT_INTERVAL_MS)
        return Wanted((ALL_METRICS,) if ALL_METRICS in prefixes else tuple(sorted(prefixes)), interval_ms)
