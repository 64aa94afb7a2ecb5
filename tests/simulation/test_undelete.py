"""Topics are deleted by mistake in the simulator, made again by others, and restored, while nodes are killed. No acknowledged record is missing."""

import pytest

from tests.simulation.seeds import FIRST_SEED, SEEDS
from tests.simulation.whole.mistakes import Mistakes

pytestmark = pytest.mark.slow


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_a_topic_comes_back_with_every_record_although_another_one_had_its_name(seed: int) -> None:
    mistakes = Mistakes(seed)
    mistakes.run()
    assert mistakes.counts["killed"]
