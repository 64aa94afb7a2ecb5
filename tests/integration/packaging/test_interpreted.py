"""A server that runs interpreted says how to change that, in its log and in `chronik doctor`."""

import json
import shutil
import sys

import pytest

from chronik._packages import CHECKOUT, PACKAGES, VARIABLE
from tests.integration.support.commands import kraft_ctl
from tests.support.processes import ProcessCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    """A checkout in which `make compiled` has not run."""
    folder = tmp_path_factory.mktemp("checkout")
    shutil.copytree(CHECKOUT / "chronik", folder / "chronik")
    for package in PACKAGES:
        (folder / package).symlink_to(CHECKOUT / package)
    return folder


def alone(checkout, folder, wanted):
    cluster = ProcessCluster(folder, nodes=1, environment={VARIABLE: wanted, "PYTHONPATH": str(checkout)})
    cluster.nodes[1].program = [sys.executable, "-P", str(checkout / "chronik" / "__main__.py")]
    return cluster


def reports(cluster):
    """The line of the log, and the finding of `doctor`."""
    (line,) = (line for line in cluster.nodes[1].log.read_text().splitlines() if "Hot modules run interpreted" in line)
    findings = json.loads(kraft_ctl(cluster, "doctor", "--format", "json").stdout)["findings"]
    (finding,) = (one for one in findings if one["check"] == "program")
    return line, finding


def test_the_log_and_the_doctor_name_the_same_steps(checkout, tmp_path):
    with alone(checkout, tmp_path, "auto") as cluster:
        line, finding = reports(cluster)
    assert finding["level"] == "warning"
    assert finding["remedy"] == f"stop the node; run `make compiled` in {checkout}; start it again"
    assert "[WARN]" in line and line.endswith(finding["remedy"])


def test_who_asks_for_the_sources_gets_no_warning_in_the_log(checkout, tmp_path):
    with alone(checkout, tmp_path, "0") as cluster:
        line, finding = reports(cluster)
    assert "[INFO]" in line
    assert finding["remedy"].endswith("start it without CHRONIK_COMPILED=0")
