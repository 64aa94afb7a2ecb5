"""Finds the brokers that are down. Clients stay with a dead leader or nearest replica for as long as responses list it."""

from __future__ import annotations

from broker.mirror.connection import CLIENT_ID as MIRROR_CLIENT_ID
from broker.network.request import Request
from broker.serving.broker import Broker
from broker.settings.broker import REPLICA_SELECTOR


def unreachable_brokers(broker: Broker) -> frozenset[int]:
    """The registered brokers that do not respond to this one."""
    return frozenset(broker.image.brokers) - broker.administration.alive()


def offline_brokers(broker: Broker) -> frozenset[int]:
    """The unreachable brokers, except those that lead a partition according to a third node."""
    return frozenset(node for node in unreachable_brokers(broker) if not broker.leaders.led_by(node))


def needs_all_brokers(broker: Broker, request: Request) -> bool:
    """Some clients fail their requests to a broker that Metadata leaves out, so it does that only for those that would stay with the broker.

    Java's share consumer stays with a dead leader, and a mirror asks each listed broker for its groups.
    Clients other than librdkafka stay with a dead nearest replica.
    """
    software = request.connection.software[0]
    if software == "apache-kafka-java" or request.client_id == MIRROR_CLIENT_ID:
        return False
    return software.startswith(("librdkafka", "confluent-kafka")) or not broker.settings.get(REPLICA_SELECTOR)
