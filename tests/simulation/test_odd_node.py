"""One node of the simulator has another configuration or a wrong clock. `CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1)."""

import pytest

from broker.io.cluster_time import ClusterTime
from tests.simulation.invariants import Broken
from tests.simulation.seeds import SEEDS
from tests.simulation.whole.odd_node import OddNode

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _transactional_ids_expire_soon(monkeypatch):
    monkeypatch.setattr("broker.coordinator.transactions.service.EXPIRY_INTERVAL_MS_MAX", 1_000)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_nothing_is_deleted_until_all_nodes_would_delete_it(seed):
    OddNode(seed).run()


def test_the_check_fails_if_a_node_uses_its_own_values(monkeypatch):
    monkeypatch.setattr("broker.settings.live.KEEPING", {})
    with pytest.raises(Broken, match="DeletedByOneNode"):
        OddNode(0, ["other_file"]).run()


@pytest.mark.parametrize(
    ("step", "lost"), [("clock_ahead", "backup.*deleted topic.*offsets.*records.*transactional id"), ("clock_behind", "offsets")]
)
def test_the_check_fails_if_a_node_uses_its_own_clock(monkeypatch, step, lost):
    monkeypatch.setattr(ClusterTime, "set_brokers", lambda time, brokers: None)
    with pytest.raises(Broken, match=f"DeletedByOneNode: .*{lost}"):
        OddNode(0, [step]).run()
