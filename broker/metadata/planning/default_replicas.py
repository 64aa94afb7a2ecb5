"""The number of replicas of a topic that Chronik's own library creates. Kafka's default of one would lose jobs with a single disk. Pure."""

from __future__ import annotations

from broker.config import WORKER_STRIDE
from broker.metadata.image import MetadataImage
from broker.settings.inherited import INHERITED
from chronik._kafka.errors import ErrorCode, KafkaError

SETTING = "default.replication.factor"
SAFE_REPLICAS = 3


def safe_replicas(image: MetadataImage, default: int, nodes_expected: int) -> int:
    """Three with three nodes, unless the operator has chosen a number. Nodes that are down count, and the workers of a node count once.

    `nodes_expected`: those of a cluster that is still forming. Raises a retriable KafkaError until enough of them have joined.
    """
    sources = (*image.published().values(), image.broker_configs.get(INHERITED, {}))
    chosen = [int(source[SETTING]) for source in sources if source.get(SETTING, "").isdecimal()]
    if default > 1 or (chosen and max(chosen) < SAFE_REPLICAS):
        return default
    nodes = len({broker % WORKER_STRIDE for broker in image.brokers})
    if nodes < SAFE_REPLICAS <= nodes_expected:
        text = f"only {nodes} of the {nodes_expected} nodes in cluster.seed_nodes have joined; start the others, or set {SETTING}"
        raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, text)
    return SAFE_REPLICAS if nodes >= SAFE_REPLICAS else default
