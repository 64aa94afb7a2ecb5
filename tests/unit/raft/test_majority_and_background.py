"""What a group reports as its majority, and when background work on the disk waits."""

import pytest

from raft.core.membership import Membership
from tests.unit.raft.stage import Stage
from wal.logs.store import WalStore


@pytest.mark.parametrize(
    ("voters", "outgoing", "majority"),
    [({1}, (), 1), ({1, 2}, (), 2), ({1, 2, 3}, (), 2), ({1, 2, 4}, {1, 2, 3}, 2), ({1}, {1, 2, 3, 4, 5}, 3)],
)
def test_the_majority_is_the_smallest_number_of_voters_that_commits(voters, outgoing, majority):
    stage = Stage()
    stage.core.membership = Membership(frozenset(voters), frozenset({9}), frozenset(outgoing))
    assert stage.group.majority() == majority


@pytest.mark.interpreted("replaces methods of the store")
def test_background_work_waits_on_a_starved_node_unless_a_flush_needs_room(monkeypatch):
    stage, asked = Stage(), []
    monkeypatch.setattr(WalStore, "next_background", lambda _store, busy: asked.append(busy))
    stage.driver.context.short_of_cpu = True
    stage.advance(500)
    stage.settle()
    assert not asked
    monkeypatch.setattr(WalStore, "has_staged", lambda _store: True)
    monkeypatch.setattr(WalStore, "next_flush", lambda _store: None)
    stage.driver.schedule_turn()
    stage.turn()
    assert asked
