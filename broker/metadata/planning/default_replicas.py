"""The number of replicas of a partition for which nobody has named one: three, or one on each node if there are fewer (docs/adr/0170). Pure.

Such a partition *follows the default*: it gains replicas when nodes join, and gives one up when its node is decommissioned and no other is left.
Nodes that are down count, and the workers of a node count once.
"""

from __future__ import annotations

from collections.abc import Mapping

from broker.metadata.image import MetadataImage, PartitionImage, TopicImage
from broker.metadata.levels import RELEASE_0_9, is_finalized
from broker.metadata.planning.redundancy import SAFE_REPLICAS, count_nodes
from broker.settings import int_setting
from broker.settings.broker import DEFAULT_FACTOR

INTERNAL_FACTORS = {
    "__consumer_offsets": "offsets.topic.replication.factor",
    "__transaction_state": "transaction.state.log.replication.factor",
}


def configured_factor(settings: Mapping[str, object]) -> int | None:
    """Return `default.replication.factor`, or None if the operator has not set it."""
    return None if settings.get(DEFAULT_FACTOR) is None else int_setting(settings, DEFAULT_FACTOR)


def default_factor(image: MetadataImage, configured: int | None) -> int:
    """Return the number of replicas of a new topic that names none."""
    return configured or min(SAFE_REPLICAS, count_nodes(image.brokers)) or 1


def factor_of_copy(image: MetadataImage, configured: int | None, original: int) -> tuple[int, bool]:
    """Return the number of replicas for the copy of a topic with `original`, and whether its creation may leave that number to the default.

    The copy gets the default unless the original has more, as far as there are brokers.
    """
    possible = max(1, min(original, len(image.brokers)))
    default = default_factor(image, configured)
    if possible <= default <= len(image.brokers):
        return default, is_finalized(image, RELEASE_0_9)  # an older controller has another default
    return possible, False


def follows_nodes(topic: TopicImage, partition: PartitionImage) -> bool:
    """Whether the cluster itself changes the number of the partition's replicas. For an internal topic, a setting names the most."""
    return partition.follows_default or topic.internal


def nodes_wanted(topic: TopicImage, settings: Mapping[str, object], nodes: int) -> int:
    """Return on how many of the cluster's `nodes` the partitions of `topic` should be, if they follow the nodes."""
    if topic.internal:
        return min(int_setting(settings, INTERNAL_FACTORS[topic.name]), nodes)
    return min(configured_factor(settings) or SAFE_REPLICAS, SAFE_REPLICAS, nodes)
