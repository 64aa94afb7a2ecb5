"""Finds the brokers that are down. Clients stay with a dead leader or nearest replica for as long as responses list it."""

from __future__ import annotations

from broker.serving.broker import Broker


def unreachable_brokers(broker: Broker) -> frozenset[int]:
    """The registered brokers that do not respond to this one."""
    return frozenset(broker.image.brokers) - broker.administration.alive()


def offline_brokers(broker: Broker) -> frozenset[int]:
    """The unreachable brokers, except those that lead a partition according to a third node."""
    return frozenset(node for node in unreachable_brokers(broker) if not broker.leaders.led_by(node))


def needs_all_brokers(software: str) -> bool:
    """librdkafka fails its pending requests to a broker that Metadata leaves out, and finds the other replicas without that help."""
    return software.startswith(("librdkafka", "confluent-kafka"))
