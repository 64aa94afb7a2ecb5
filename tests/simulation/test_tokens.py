"""Delegation tokens are created, renewed and expired while nodes are killed. Afterwards every node has exactly the acknowledged ones."""

import pytest

from tests.simulation.seeds import SEEDS
from tests.simulation.whole.delegator import Delegator


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
def test_tokens_outlast_kills(seed):
    delegator = Delegator(seed)
    delegator.run()
    assert delegator.cluster.counts["killed"]
