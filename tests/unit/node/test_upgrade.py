"""`upgrade status` says true things, also for a release that adds no format."""

from types import SimpleNamespace

import pytest

from broker.metadata.levels import AUTOMATIC_MAX, FEATURE_LEVEL, RELEASES
from broker.node.administration import upgrade
from cli.ctl.upgrade import summary

pytestmark = pytest.mark.area("upgrades")

LAST = RELEASES[FEATURE_LEVEL]
NEXT = "0.100.0"


def status(level, others):
    """As node 1 shows it. `others`: the level and the version of each further node; no version if it is down."""
    nodes = dict(enumerate([(FEATURE_LEVEL, upgrade.VERSION), *others], 1))
    image = SimpleNamespace(feature_level=level, brokers={node: SimpleNamespace(feature_level=known) for node, (known, _) in nodes.items()})
    reports = {node: SimpleNamespace(report=SimpleNamespace(version=version)) for node, (_, version) in nodes.items() if version}
    health = SimpleNamespace(alive=reports.keys, neighbours=SimpleNamespace(reports=lambda: reports))
    return upgrade.Upgrade(SimpleNamespace(node_id=1, image=lambda: image), health, lambda: None).status()


@pytest.fixture(autouse=True)
def without_new_formats(monkeypatch):
    monkeypatch.setattr(upgrade, "VERSION", NEXT)


def test_a_cluster_stays_finalized_and_names_the_oldest_version_for_its_nodes():
    found = status(FEATURE_LEVEL, [(FEATURE_LEVEL, LAST), (FEATURE_LEVEL, NEXT), (FEATURE_LEVEL, None)])
    assert (found["finalized"], found["can_go_back_to"], found["obstacles"]) == (True, None, [])
    assert found["release"] == LAST
    assert [node["upgraded"] for node in found["nodes"]] == [True, False, True, True]
    assert summary(found) == [f"The cluster is finalized: all features work, and its nodes need version {LAST} or later."]


def test_only_nodes_of_a_lower_level_hold_finalize_up():
    found = status(AUTOMATIC_MAX, [(FEATURE_LEVEL, LAST), (AUTOMATIC_MAX, "0.2.0")])
    assert summary(found) == [
        "The upgrade is not finalized: some features wait, and nodes can go back to 0.2.0.",
        f"  Finalize needs version {LAST} or later on all nodes: node 3 runs an older version",
    ]
