"""Only a new cluster or an administrator reaches the level of this release."""

import random

import pytest

from broker.metadata.levels import AUTOMATIC_MAX, FEATURE_LEVEL, is_finalized
from broker.metadata.operations.draft import ControllerPolicy
from broker.metadata.operations.operations import CreateCluster, RegisterBroker, UseLevel
from broker.metadata.operations.upgrade import FinalizeUpgrade
from tests.support.examples import examples
from tests.unit.metadata.support import leading

pytestmark = pytest.mark.area("upgrades")

NODES = frozenset({1, 2, 3})


def test_a_new_cluster_begins_finalized():
    replica = leading(0)
    replica.run(CreateCluster("c", FEATURE_LEVEL))
    assert is_finalized(replica.machine.image, FEATURE_LEVEL)


@pytest.mark.parametrize("seed", range(examples(20)))
def test_random_steps_of_an_upgrade(seed):
    source, alive, upgraded, finalized = random.Random(seed), set(NODES), set(), False
    replica = leading(0, ControllerPolicy(available=lambda: frozenset(alive)))
    replica.run(CreateCluster("c"))

    def starts(node, level):
        return not replica.run(RegisterBroker(node, "h", 9092, f"h{node}:9093", f"d{node}", feature_level=level)).error

    assert all(starts(node, AUTOMATIC_MAX) for node in NODES)
    for _ in range(100):
        node, possible = source.randint(1, 3), finalized or alive == upgraded == NODES
        match source.choice(["upgrade"] * 3 + ["back", "stop", "use", "validate", "finalize"]):
            case "upgrade":
                assert starts(node, FEATURE_LEVEL)
                replica.run(CreateCluster("c", FEATURE_LEVEL))
                alive.add(node)
                upgraded.add(node)
            case "back":
                assert starts(node, AUTOMATIC_MAX) != finalized
                upgraded.discard(node)
            case "stop":
                alive.discard(node)
            case "use":
                assert not replica.run(UseLevel(source.randint(1, AUTOMATIC_MAX))).error
                result = replica.run(UseLevel(FEATURE_LEVEL))
                assert not result.error if finalized else "chronik upgrade finalize" in result.message
            case step:
                assert bool(replica.run(FinalizeUpgrade(FEATURE_LEVEL, step == "validate")).error) != possible
                finalized |= possible and step == "finalize"
        assert is_finalized(replica.machine.image, FEATURE_LEVEL) == finalized
