"""Every one of many groups gets a leader, also after the loss of a node."""

from __future__ import annotations

import pytest

from tests.path_costs.many_groups import Cluster


@pytest.mark.slow
def test_all_groups_get_leaders_after_creation_and_after_the_loss_of_a_node() -> None:
    cluster = Cluster(500, 1.0)
    cluster.create()
    assert len(cluster.led) == len(cluster.groups)
    cluster.kill(3)
    assert len(cluster.led) == len(cluster.groups) and 3 not in cluster.led.values()
    cluster.produce()
    cluster.restart(3)
    returned = cluster.nodes[3].machines
    assert all(returned[group].applied == cluster.nodes[leader].machines[group].applied for group, leader in cluster.led.items())


@pytest.mark.slow
def test_former_leaders_are_elected_first_after_a_restart_of_all_nodes() -> None:
    """Otherwise the replicas of thousands of groups would have to wait long, so that they do not campaign against each other."""
    cluster = Cluster(1000, 0.0)
    cluster.create()
    before = cluster.led
    cluster.restart_all()
    assert sum(cluster.led[group] == node for group, node in before.items()) > 0.7 * len(before)
