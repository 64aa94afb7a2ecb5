"""Finds the ports of a node that would admit anybody where most other nodes demand a login or check ACLs (docs/adr/0121). Pure."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

from broker.config import WORKER_STRIDE, ListenerConfig
from broker.settings.broker import AUTHORIZER
from broker.settings.live import ALL_BROKERS, LOGINS, LiveSettings, required_mechanisms
from broker.settings.published import identifying_listeners
from broker.settings.sameness import LISTENER_SECURITY

Dynamic = Mapping[int, Mapping[str, str]]


class Guard(Enum):
    """A protection of a port."""

    LOGIN = LOGINS
    ACLS = AUTHORIZER


def guards_of(settings: LiveSettings, dynamic: Dynamic, node: int, name: str) -> set[Guard]:
    """How a broker protects its counterpart of the listener `name`. A client's certificate counts as a login."""
    values = settings.nodes[node]
    identifying = identifying_listeners(str(values[LISTENER_SECURITY]))
    logins = [identifying[one] or required_mechanisms(ListenerConfig(one), values, dynamic, node) for one in _counterparts(name, list(identifying))]
    found = {Guard.LOGIN} if all(logins) else set()
    if dynamic.get(ALL_BROKERS, {}).get(AUTHORIZER) or settings.published_by[node].get(AUTHORIZER):
        found.add(Guard.ACLS)
    return found


def _counterparts(name: str, names: list[str]) -> list[str]:
    """A single port corresponds to the first listener. A listener that the broker lacks corresponds to all that it has."""
    if name in names:
        return [name]
    return names if name else names[:1]


def demanded(settings: LiveSettings, dynamic: Dynamic, name: str) -> dict[Guard, list[int]]:
    """The guards that more than half of the other machines have on this listener, with these machines."""
    own_machine = settings.node_id % WORKER_STRIDE
    by_machine = {node % WORKER_STRIDE: node for node in sorted(settings.nodes, reverse=True) if node % WORKER_STRIDE != own_machine}
    guards = {machine: guards_of(settings, dynamic, node, name) for machine, node in by_machine.items()}
    having = {guard: sorted(machine for machine in guards if guard in guards[machine]) for guard in Guard}
    return {guard: machines for guard, machines in having.items() if 2 * len(machines) > len(guards)}
