"""The replicas of a topic that the library creates."""

import pytest

from broker.config import WORKER_STRIDE
from broker.metadata.image import BrokerImage, MetadataImage
from broker.metadata.planning.default_replicas import SETTING, safe_replicas
from broker.settings.inherited import INHERITED


@pytest.mark.parametrize(
    ("nodes", "workers", "chosen", "default", "expected"),
    [
        (1, 1, {}, 1, 1),
        (1, 4, {}, 1, 1),
        (2, 2, {}, 1, 1),
        (3, 1, {}, 1, 3),
        (5, 2, {}, 1, 3),
        (3, 1, {2: "1"}, 1, 1),
        (3, 1, {INHERITED: "1"}, 1, 1),
        (3, 1, {2: "3"}, 1, 3),
        (3, 1, {1: "2"}, 2, 2),
        (5, 1, {1: "5"}, 5, 5),
    ],
)
def test_three_nodes_give_three_replicas_unless_a_number_is_chosen(nodes, workers, chosen, default, expected):
    settings = {broker: {SETTING: text} for broker, text in chosen.items()}
    ids = [node + WORKER_STRIDE * worker for node in range(1, nodes + 1) for worker in range(workers)]
    brokers = {broker: BrokerImage(broker, "", 0, "", settings=settings.get(broker, {})) for broker in ids}
    image = MetadataImage(brokers=brokers, broker_configs={INHERITED: settings.get(INHERITED, {})})
    assert safe_replicas(image, default, nodes) == expected
