"""Long work in the simulator: whole nodes under load move partitions, restart and leave, while any of them is killed."""

import pytest

from tests.simulation.seeds import FIRST_SEED, SEEDS
from tests.simulation.whole.operator import Operator

pytestmark = pytest.mark.slow


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_tasks_end_although_nodes_are_killed(seed: int) -> None:
    operator = Operator(seed)
    operator.run()
    assert len(operator.ended) == 4 and operator.cluster.counts["killed"] and operator.cluster.counts["acknowledged"]
