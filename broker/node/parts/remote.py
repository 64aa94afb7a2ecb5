"""The parts of a node that tiering and backup share. They exist without remote.url too, because an earlier bucket may still hold records."""

from __future__ import annotations

from broker.backup.archive import history_checksum
from broker.backup.pinning import PinReader
from broker.backup.rounds import history_of
from broker.config import RemoteConfig
from broker.node.parts.base import NodeBase
from broker.node.parts.prefix import Prefix
from broker.remote.pins import Pins
from broker.remote.requests import Requests
from broker.remote.store import Store
from broker.tiering.cache import SpanCache


class Remote:
    """The constructor makes no request."""

    def __init__(self, base: NodeBase) -> None:
        requests = Requests(base.config.remote, base.buckets, base.memory, lambda: list(base.image().prefixes))
        self.prefix = Prefix(base, requests)
        self.cache = SpanCache(requests)
        self.tier_store = Store(requests, self.prefix.ownership)
        self.backup_store = Store(requests, self.prefix.ownership)
        self.saving_store = Store(requests, self.prefix.deputy)
        self._reader = PinReader(False, 0, base.time.ages)
        read = self._reader.read if base.remote.url else None
        self.pins = Pins(self.backup_store, base.clock, read, history=lambda: history_checksum(history_of(base.image(), self.backup_store.url)))
        self.configure(base.remote)

    def configure(self, config: RemoteConfig) -> None:
        """Apply the times of backups that count now."""
        backs_up = config.backup_interval_ms > 0
        self._reader.backs_up = backs_up
        self._reader.keep_ms = config.backup_keep_ms
        grace_ms = min(self.backup_store.limits.pins_grace_ms, config.backup_keep_ms) + config.backup_interval_ms
        self.pins.grace_ms = grace_ms if backs_up else 0
