"""Limits for each IP address: open connections (`max.connections.per.ip`), and new ones per second (KIP-612). Runs on the loop thread."""

from __future__ import annotations

import logging
import re

from broker.network.buckets import Buckets
from broker.network.muting import Muting
from broker.network.request import ClientConnection
from broker.serving.broker import Broker
from broker.settings import int_setting
from chronik._base.address import ip_of
from chronik._kafka.security.quotas import CONNECTIONS, quota_of_address

log = logging.getLogger("chronik_server")

PER_IP = "max.connections.per.ip"
OVERRIDES = "max.connections.per.ip.overrides"
DELAY_MS_MAX = 1_000
"""A new connection that would have to wait longer is closed."""


def parse_overrides(text: str) -> tuple[dict[str, int], list[str]]:
    """Limits by canonical address, and the items that are not "address:count"."""
    limits, wrong = {}, []
    for item in filter(None, map(str.strip, text.split(","))):
        host, _, count = map(str.strip, item.rpartition(":"))
        address = ip_of(host)
        if address is not None and re.fullmatch("[0-9]{1,10}", count):
            limits[str(address)] = int(count)
        else:
            wrong.append(item)
    return limits, wrong


class AddressLimits:
    """Use: `update` when settings may have changed, `admit` for each new connection."""

    def __init__(self, broker: Broker, buckets: Buckets, muting: Muting) -> None:
        self._broker = broker
        self._buckets = buckets
        self._muting = muting
        self._settings = (-1, "")
        self._limit: int | None = None
        self._overrides: dict[str, int] = {}

    def update(self) -> None:
        settings = (int_setting(self._broker.settings, PER_IP), str(self._broker.settings.get(OVERRIDES) or ""))
        if settings == self._settings:
            return
        self._settings = settings
        self._limit = settings[0]
        self._overrides, wrong = parse_overrides(settings[1])
        if wrong:
            log.warning("%s: %r is ignored; write IP addresses with their limits, such as 10.0.0.7:200", OVERRIDES, ",".join(wrong)[:200])
        if not self._limit and not any(self._overrides.values()):
            log.warning("%s=0 would refuse all clients, and is ignored; name the allowed addresses in %s", PER_IP, OVERRIDES)
            self._limit = None

    def admit(self, connection: ClientConnection, host: str, already_open: int) -> str:
        """Returns why the connection is refused, or ""."""
        limit = self._overrides.get(host, self._limit)
        if limit is not None and already_open >= limit:
            return f"{OVERRIDES if host in self._overrides else PER_IP} ({limit}) is reached"
        quota = quota_of_address(self._broker.image.quotas, host)
        if quota is not None:
            delay_ms = self._buckets.delay_ms(quota, 1)
            if delay_ms > DELAY_MS_MAX:
                return f"its address exceeds the quota {CONNECTIONS}={quota.rate:.0f}"
            self._buckets.charge(quota, 1)
            self._muting.mute(connection, CONNECTIONS, delay_ms)
        return ""
