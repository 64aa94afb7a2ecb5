"""Short forms of `make chaos` and `make moves`: every kind of fault once on real processes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos import moves
from tests.chaos.run import run
from tests.chaos.short_lived import run as short_lived

pytestmark = pytest.mark.slow


def test_nothing_is_lost_when_nodes_are_killed(tmp_path: Path) -> None:
    assert run(cycles=5, seed=7, rate=300, directory=tmp_path, kinds=("leader", "follower", "majority", "all", "stop")) == 0


def test_short_lived_producers_lose_nothing_under_stalls_and_refusals_and_when_nodes_are_killed(tmp_path: Path) -> None:
    faults = ("few_replicas", "other_leaders", "full_disks", "quota")
    assert short_lived.run(cycles=len(faults), seed=1, directory=tmp_path, clients=("librdkafka",), faults=faults) == []


def test_short_lived_producers_of_java_lose_nothing(tmp_path: Path) -> None:
    if short_lived.why_no_java():
        pytest.skip(short_lived.why_no_java())
    assert short_lived.run(cycles=len(short_lived.FAULTS), seed=1, directory=tmp_path, clients=("java",)) == []


@pytest.mark.long
def test_nothing_is_lost_when_topics_are_recreated_and_partitions_move(tmp_path: Path) -> None:
    assert moves.run(rounds=4, seed=1, directory=tmp_path, kinds=("remake", "kill while moving", "kill all", "replace disk")) == 0
