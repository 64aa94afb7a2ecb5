"""The parts of a node that tiering and backup share. They exist without remote.url too, because an earlier bucket may still hold records."""

from __future__ import annotations

from broker.backup.archive import history_checksum
from broker.backup.pinning import PinReader
from broker.backup.rounds import history_of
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
        self.pins = _pins(base, self.backup_store)


def _pins(base: NodeBase, store: Store) -> Pins:
    config = base.config.remote
    if not config.url:
        return Pins(store, base.clock)
    backs_up = config.backup_interval_ms > 0
    reader = PinReader(backs_up, config.backup_keep_ms, base.wall_time_ms)
    grace_ms = min(store.limits.pins_grace_ms, config.backup_keep_ms) + config.backup_interval_ms if backs_up else 0
    return Pins(store, base.clock, reader.read, grace_ms, lambda: history_checksum(history_of(base.image(), store.url)))
