"""Finds the brokers that are down. Clients stay with a dead leader or nearest replica for as long as responses list it."""

from __future__ import annotations

from collections.abc import Collection

from broker.mirror.connection import CLIENT_ID as MIRROR_CLIENT_ID
from broker.network.request import Request
from broker.serving.broker import Broker
from broker.settings import int_setting
from broker.settings.broker import REPLICA_SELECTOR


def unreachable_brokers(broker: Broker) -> frozenset[int]:
    """The registered brokers that do not respond to this one."""
    return frozenset(broker.image.brokers) - broker.administration.alive()


def offline_brokers(broker: Broker, unreachable: frozenset[int] | None = None) -> frozenset[int]:
    """The unreachable brokers, except those that lead a partition according to a third node."""
    return frozenset(node for node in (unreachable_brokers(broker) if unreachable is None else unreachable) if not broker.leaders.led_by(node))


def isr_without_leader(last_isr: tuple[int, ...], online: Collection[int]) -> tuple[int, ...]:
    """Return the ISR to show for a partition that has no leader to shrink it. As in Kafka, it does not become empty."""
    return tuple(node for node in last_isr if node in online) or last_isr


def controller_for_clients(broker: Broker) -> int:
    """Every broker accepts changes, so this one stands in for a controller that is unknown or does not respond.

    librdkafka would wait for a dead controller, or for none, without asking again.
    """
    controller = broker.controller.controller_id
    return controller if controller in broker.administration.alive() else broker.node_id


def gone_for_client(broker: Broker, request: Request) -> frozenset[int]:
    """The unreachable brokers that Metadata may leave out for this client: as in Kafka after `broker.session.timeout.ms`, and for some at once.

    A broker without a controller may be the one that is cut off. Its clients need the addresses of the others.
    """
    unreachable = unreachable_brokers(broker)
    if not unreachable or _stays_with_dead_brokers(broker, request):
        return unreachable
    if broker.controller.controller_id < 0:
        return frozenset()
    timeout_ms = int_setting(broker.settings, "broker.session.timeout.ms")
    return frozenset(node for node in unreachable if broker.administration.silent_ms(node) >= timeout_ms)


def _stays_with_dead_brokers(broker: Broker, request: Request) -> bool:
    """Other clients fail their requests to a broker that Metadata leaves out, so a short restart should not remove it for them.

    Java's share consumer stays with a dead leader, and a mirror asks each listed broker for its groups.
    Clients other than librdkafka stay with a dead nearest replica.
    """
    software = request.connection.software[0]
    if software == "apache-kafka-java" or request.client_id == MIRROR_CLIENT_ID:
        return True
    return bool(broker.settings.get(REPLICA_SELECTOR)) and not software.startswith(("librdkafka", "confluent-kafka"))
