"""Fixtures that several files of the simulator's tests use, and the areas of tests that run for each workload."""

import inspect
from pathlib import Path

import pytest

from tests.plugins.areas import areas_of_file
from tests.plugins.tiers import TESTS
from tests.simulation.garbage import rare_collections
from tests.simulation.mirrors.move import Move
from tests.simulation.workloads import WORKLOADS


def pytest_itemcollected(item):
    """A test with the parameter `workload` also belongs to the areas of the folders that define the workload's class and its bases."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    workload = WORKLOADS.get(parameters.get("workload"))
    if not inspect.isclass(workload):
        return
    for base in workload.__mro__:
        if base.__module__.startswith("tests."):
            file = Path(inspect.getfile(base)).relative_to(TESTS).as_posix()
            item.add_marker(pytest.mark.area(*areas_of_file(file)))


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
