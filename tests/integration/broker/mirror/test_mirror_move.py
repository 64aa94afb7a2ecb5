"""The move of `tests.conformance.mirror`, between Chronik clusters."""

from functools import partial

import pytest

from tests.conformance.mirror import chronik, kill_and_start, librdkafka_group, move


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.long)])
def test_move_under_load_with_kills_on_both_sides(tmp_path, nodes):
    with chronik(tmp_path / "old", 1) as source, chronik(tmp_path / "new", nodes) as target:
        assert move(source.bootstrap, 1, partial(kill_and_start, source, [1]), target, [librdkafka_group]) > 2000
