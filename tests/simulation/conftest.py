"""Fixtures that several files of the simulator's tests use."""

import pytest

from tests.simulation.garbage import rare_collections
from tests.simulation.mirrors.move import Move


@pytest.fixture(autouse=True)
def _rare_collections():
    with rare_collections():
        yield


@pytest.fixture
def begin():
    """Starts whole nodes beside the source of a mirror."""
    moves = []

    def begin(seed=2, nodes=1, starts=(0,), settings=()):
        moves.append(Move(seed, nodes, starts, dict(settings)))
        return moves[-1]

    yield begin
    for move in moves:
        move.end()
