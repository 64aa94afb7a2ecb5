"""Programs with the three client libraries (tests/integration/support/programs), each with a kill -9 of the coordinator's node.

No record is lost or duplicated. A program runs with all libraries in parallel; each combination is a separate test.
`python -m tests.integration.support.programs.run --quiet` runs the same without the kill.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import pytest

from tests.integration.support.programs.repertoire import LIBRARIES, REPERTOIRE, libraries_of
from tests.integration.support.programs.scene import ENVIRONMENT, Stage
from tests.support.processes import ProcessCluster

pytestmark = pytest.mark.slow

NAMES = [library.name for library in LIBRARIES]


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with ProcessCluster(tmp_path_factory.mktemp("programs"), environment=ENVIRONMENT) as running:
        yield Stage(running)
        assert running.surprises() == []


@pytest.fixture(scope="module")
def played() -> dict[str, Mapping[str, list[str]]]:
    """Results of the programs that have run: problems by library."""
    return {}


@pytest.mark.parametrize("library", NAMES)
@pytest.mark.parametrize("act", REPERTOIRE)
def test_program_across_a_kill_of_the_coordinator(stage: Stage, played: dict[str, Mapping[str, list[str]]], act: str, library: str) -> None:
    (chosen,) = (one for one in LIBRARIES if one.name == library)
    if act in chosen.lacks:
        chosen.check_lacks()
        pytest.skip(f"{library}: {chosen.lacks[act]}")
    if act not in played:
        played[act] = stage.run(act, REPERTOIRE[act].program, libraries_of(act), True, REPERTOIRE[act].coordinators)
    assert not played[act][library], "\n".join(played[act][library])
