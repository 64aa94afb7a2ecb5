"""One node of the simulator has another configuration or a wrong clock. `CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1)."""

import pytest

from tests.simulation.invariants import Broken
from tests.simulation.seeds import SEEDS
from tests.simulation.whole.odd_node import OddNode

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(SEEDS))
def test_nothing_is_deleted_until_all_nodes_would_delete_it(seed):
    OddNode(seed).run()


def test_the_check_fails_if_a_node_uses_its_own_values(monkeypatch):
    monkeypatch.setattr("broker.settings.live.KEEPING", {})
    with pytest.raises(Broken, match="DeletedEarly"):
        OddNode(0, ["other_file"]).run()
