"""Runs each test here twice: on the earlier release, which shows that its program was correct, and on today's code."""

import pytest

from tests.integration.support.older import older_version
from tests.releases.programs.runner import Runner
from tests.support.processes import ROOT

EARLIER = {"0.6.0": "21ceac7d"}
TODAY = "today"


@pytest.fixture(scope="session", params=[*EARLIER, TODAY])
def sources(request, tmp_path_factory):
    if request.param == TODAY:
        return ROOT
    folder = tmp_path_factory.mktemp("sources")
    older_version(folder, EARLIER[request.param])
    return folder


@pytest.fixture
def runner(sources, kafka, tmp_path):
    return Runner(sources, kafka, tmp_path)
