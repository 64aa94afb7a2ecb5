"""The runner really uses the version that a test names."""

import pytest

import chronik
from tests.releases.programs.conftest import TODAY

pytestmark = pytest.mark.cluster


def test_a_program_gets_the_sources_of_its_version(runner, request):
    version = request.node.callspec.params["sources"]
    chronik.Topic("questions", str).send("which version?")
    with runner.running("with_own_version"):
        runner.wait_until_done("answers", 1)
    assert runner.results == [chronik.__version__ if version == TODAY else version]
