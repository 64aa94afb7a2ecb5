"""The parts of a node that tiering and backup share. They exist without remote.url too, because an earlier bucket may still hold records."""

from __future__ import annotations

from broker.backup.pinning import read_pins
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
    interval_ms = base.config.remote.backup_interval_ms
    if not interval_ms:
        return Pins(store, base.clock)
    return Pins(store, base.clock, read_pins, store.limits.pins_grace_ms + interval_ms)
