"""Addresses of the other nodes, from `__meta`, the seeds and the nodes themselves. No I/O.

`__meta` holds the address that each broker registered last. When all addresses of a cluster have changed, no node is reachable at these or can
register new ones. Therefore an address where the broker itself has answered overrides the registered one, until the broker registers again. Addresses
reported by third nodes only fill gaps, until this node has caught up with `__meta`: then a broker that is not registered was removed.
"""

from __future__ import annotations

from collections.abc import Mapping

from broker.metadata.image import BrokerImage


class AddressBook:
    """ "host:port" by broker id. Invariant: our own id is not in it."""

    __slots__ = ("_found", "_node_id", "_reported")

    def __init__(self, node_id: int, seeds: Mapping[int, str]) -> None:
        self._node_id = node_id
        self._reported: dict[int, str] = dict(seeds)
        self._found: dict[int, tuple[str, str]] = {}  # (registered address at that time or "", address where the broker answered)

    def add_reported(self, addresses: Mapping[int, str]) -> None:
        """Add addresses that other nodes report."""
        self._reported |= addresses

    def add_found(self, node_id: int, address: str, brokers: Mapping[int, BrokerImage]) -> None:
        """Add an address where the broker itself answered, or which it sent."""
        self._found[node_id] = (_registered(node_id, brokers), address)

    def addresses(self, brokers: Mapping[int, BrokerImage], caught_up: bool) -> dict[int, str]:
        """Return the addresses to connect to. `brokers`: the registered brokers that this node knows."""
        known = {} if caught_up else dict(self._reported)
        known |= {node_id: broker.raft_address for node_id, broker in brokers.items()}
        for node_id, (registered, address) in self._found.items():
            if registered == _registered(node_id, brokers) and (registered or not caught_up):
                known[node_id] = address
        known.pop(self._node_id, None)
        return known


def _registered(node_id: int, brokers: Mapping[int, BrokerImage]) -> str:
    broker = brokers.get(node_id)
    return broker.raft_address if broker is not None else ""
