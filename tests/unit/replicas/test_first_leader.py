"""Clients learn the first leader of a partition only when it accepts their requests."""

from types import SimpleNamespace

import pytest

from broker.metadata.leaders import LeaderTable
from broker.replicas.table import LEASE_CHECK_MS
from raft.core.core import Role
from raft.wire import LeaderNews
from tests.unit.replicas.table_world import GROUP, World


@pytest.fixture
def world(monkeypatch):
    made = World(monkeypatch, 1)
    made.replicas.leaders = LeaderTable(1)
    return made


def test_it_is_published_when_it_serves_and_has_its_lease(world):
    replicas, news = world.replicas, []
    world.driver.post = SimpleNamespace(publish=news.append)
    core = SimpleNamespace(role=Role.LEADER, membership=SimpleNamespace(voters=frozenset()))
    group = replicas.groups[GROUP] = SimpleNamespace(group_id=GROUP, term=1, core=core, lease_valid=lambda: False, replicas=list)
    for group.serving in (False, True):
        replicas.on_leader(group)
        world.clock.advance(LEASE_CHECK_MS)
        assert (replicas.leaders.leader_of(GROUP)[0], news) == (-1, [])
    group.lease_valid = lambda: True
    world.clock.advance(LEASE_CHECK_MS)
    assert (replicas.leaders.leader_of(GROUP), news) == ((1, 1), [LeaderNews(GROUP, 1, 1, ())])


def test_a_follower_waits_for_the_announcement_of_the_first_leader_only(world):
    leaders = world.replicas.leaders
    group = SimpleNamespace(group_id=GROUP, term=1, leader=2, core=SimpleNamespace(role=Role.FOLLOWER))
    world.replicas.on_leader(group)
    assert leaders.leader_of(GROUP) == (-1, 1)
    leaders.observe(2, LeaderNews(GROUP, 1, 2, (2, 1)))
    assert leaders.leader_of(GROUP) == (2, 1)
    group.term, group.leader = 2, 3
    world.replicas.on_leader(group)
    assert leaders.leader_of(GROUP) == (3, 2)
