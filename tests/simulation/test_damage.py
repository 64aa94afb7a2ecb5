"""Damaged files on whole nodes: a short form of `make damage`."""

import pytest

from tests.simulation.whole.damage import DAMAGES_PER_RUN, Damaged


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", [0, 1, pytest.param(2, marks=pytest.mark.long), pytest.param(3, marks=pytest.mark.long)])
def test_damaged_files_are_noticed_and_repaired(seed):
    Damaged(seed).run_damages(DAMAGES_PER_RUN)


def test_partitions_have_leaders_while_nobody_can_replace_damaged_metadata():
    Damaged(seed=1).run_without_metadata()


def test_old_damage_in_the_metadata_is_found_at_the_start():
    Damaged(seed=1).run_old_metadata()
