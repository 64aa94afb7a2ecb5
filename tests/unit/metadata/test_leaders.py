"""Which reports about leaders and in-sync replicas count."""

from __future__ import annotations

from broker.metadata.leaders import LeaderTable
from raft.wire import LeaderNews
from wal.entry import GroupId

G, H = GroupId(b"g" * 20), GroupId(b"h" * 20)


def test_unknown() -> None:
    table = LeaderTable(9)
    assert table.leader_of(G) == (-1, -1) and table.isr_of(G) == ()


def test_had_leader() -> None:
    table = LeaderTable(9)
    assert not table.had_leader(G)
    table.set(G, 1, -1)
    assert not table.had_leader(G), "an election is not a leader"
    table.observe(2, LeaderNews(G, 1, 2, (2, 3)))
    assert table.had_leader(G)
    table.node_gone(2)
    assert table.leader_of(G)[0] == -1 and table.had_leader(G)
    table.set(G, 2, -1)
    assert table.had_leader(G)
    table.remove(G)
    assert not table.had_leader(G)


def test_higher_term_wins_and_lower_is_ignored() -> None:
    table = LeaderTable(9)
    assert table.set(G, 3, 1, (1, 2))
    assert not table.set(G, 2, 2, (2,))
    table.observe(2, LeaderNews(G, 2, 2, (2,)))
    assert table.leader_of(G) == (1, 3) and table.isr_of(G) == (1, 2)
    table.observe(2, LeaderNews(G, 4, 2, (2, 3)))
    assert table.leader_of(G) == (2, 4) and table.isr_of(G) == (2, 3)


def test_within_a_term_only_the_leader_changes_the_isr() -> None:
    table = LeaderTable(9)
    table.observe(1, LeaderNews(G, 3, 1, (1, 2, 3)))
    table.observe(2, LeaderNews(G, 3, 2, (2,)))
    assert table.leader_of(G) == (1, 3) and table.isr_of(G) == (1, 2, 3)
    assert not table.set(G, 3, 1)  # our follower knows the leader, but not the isr
    table.observe(1, LeaderNews(G, 3, 1, (1, 2)))
    assert table.isr_of(G) == (1, 2)
    assert not table.set(G, 3, -1)  # only our replica lost contact
    assert table.leader_of(G) == (1, 3)
    assert table.set(G, 4, -1)
    assert table.leader_of(G) == (-1, 4)
    assert table.set(G, 4, 3)
    assert table.leader_of(G) == (3, 4)


def test_this_node_steps_down_within_its_term() -> None:
    table = LeaderTable(1)
    table.set(G, 3, 1, (1, 2))
    assert table.set(G, 3, -1), "clients must not be sent to a node without a majority"
    assert table.leader_of(G) == (-1, 3) and table.had_leader(G)
    table.observe(2, LeaderNews(G, 4, 2, (2, 3)))
    assert table.leader_of(G) == (2, 4)


def test_leaders_reported_by_other_nodes() -> None:
    table = LeaderTable(9)
    table.set(G, 3, 1, (1, 2))
    table.set(H, 2, 1, (1, 2))
    table.node_silent(1)
    table.report(1, {G: 3, H: 2})
    assert table.leader_of(G) == (1, 3) and table.leader_of(H) == (1, 2)
    before = table.version
    table.report(1, {G: 3, H: 2})
    assert table.version == before
    table.report(1, {G: 3})
    assert table.leader_of(H) == (-1, 2), "no node reports a leader"
    table.observe(2, LeaderNews(H, 4, 2, (2,)))
    table.report(1, {G: 3, H: 2})
    assert table.leader_of(H) == (2, 4), "an old report changes nothing"
    table.report(1, {})
    assert table.leader_of(G) == (-1, 3)
    table.node_heard(1)
    assert table.leader_of(G) == (1, 3), "the silent leader responds again"
    table.node_gone(1)
    table.report(1, {G: 5})
    assert table.leader_of(G) == (1, 5), "elected while this node could not reach it"


def test_only_the_same_leader_may_return_within_a_term() -> None:
    table = LeaderTable(9)
    table.set(G, 3, 1, (1, 2))
    table.set(H, 1, 2, (2,))
    table.node_gone(1)
    assert table.leader_of(G) == (-1, 3) and table.leader_of(H) == (2, 1)
    table.observe(2, LeaderNews(G, 3, 2, (2,)))
    assert table.leader_of(G) == (-1, 3)
    table.observe(1, LeaderNews(G, 3, 1, (1,)))
    assert table.leader_of(G) == (1, 3)


def test_silent_leader_is_hidden_until_it_responds_or_is_replaced() -> None:
    table = LeaderTable(9)
    for group in (G, H):
        table.set(group, 3, 1, (1, 2))
    table.node_silent(1)
    assert table.leader_of(G) == table.leader_of(H) == (-1, 3) and table.isr_of(G) == (1, 2)
    assert table.had_leader(G), "the group had a leader before"
    table.observe(2, LeaderNews(H, 4, 2, (2,)))
    table.node_heard(1)
    assert table.leader_of(G) == (1, 3), "the leader was only late"
    assert table.leader_of(H) == (2, 4), "a newer leader stays"
    before = table.version
    table.node_heard(1)
    table.node_heard(2)
    assert table.version == before, "reported only once"


def test_restarted_node_does_not_lead_its_former_groups() -> None:
    table = LeaderTable(9)
    table.set(G, 3, 1, (1, 2))
    table.node_silent(1)
    table.node_gone(1)
    table.node_heard(1)
    assert table.leader_of(G) == (-1, 3)
    table.set(H, 5, 1, (1, 2))
    table.node_silent(1)
    table.node_heard(1)
    assert table.leader_of(H) == (1, 5) and table.leader_of(G) == (-1, 3)


def test_version_and_listeners_react_only_to_changes() -> None:
    table = LeaderTable(9)
    changed: list[GroupId] = []
    table.add_listener(changed.append)
    table.set(G, 1, 1, (1,))
    table.set(G, 1, 1, (1,))
    table.observe(1, LeaderNews(G, 1, 1, (1,)))
    assert table.version == 1 and changed == [G]
    table.remove(G)
    table.remove(G)
    assert table.version == 2 and table.leader_of(G) == (-1, -1)


def test_a_leader_that_resigned_is_not_named_until_another_one_is_elected() -> None:
    table = LeaderTable(9)
    table.observe(1, LeaderNews(G, 3, 1, (1, 2)))
    table.observe(1, LeaderNews(G, 3, -1, ()))
    assert table.leader_of(G) == (-1, 3) and table.isr_of(G) == (1, 2)
    table.observe(2, LeaderNews(G, 4, 2, (2,)))
    table.observe(1, LeaderNews(G, 3, -1, ()))  # repeated in a new session
    assert table.leader_of(G) == (2, 4)


def test_a_leader_that_no_node_hears_is_not_named() -> None:
    table = LeaderTable(9)
    table.set(G, 3, 1, (1, 2))
    table.report(1, {})
    assert table.leader_of(G) == (-1, 3)
    table.report(1, {G: 3})
    assert table.leader_of(G) == (1, 3)


def test_a_node_that_responds_again_still_leads_the_groups_that_a_report_has_ended() -> None:
    """Its heartbeats arrived all the time, so it was never silent and does not announce its leaderships again."""
    table = LeaderTable(9)
    for group in (G, H):
        table.observe(1, LeaderNews(group, 3, 1, (1, 2)))
    table.report(1, {})
    assert table.leader_of(G) == table.leader_of(H) == (-1, 3)
    table.observe(1, LeaderNews(H, 3, -1, ()))
    table.node_responds(1)
    assert table.leader_of(G) == (1, 3)
    assert table.leader_of(H) == (-1, 3), "it has stepped down meanwhile"


def test_a_node_that_was_silent_before_its_new_session_still_leads_when_it_responds() -> None:
    """After a one-way cut, a node named no leader for good: it heard the leader half a second before it could reach it."""
    table = LeaderTable(9)
    table.node_silent(1)
    table.observe(1, LeaderNews(G, 3, 1, (1, 2)))
    table.report(1, {})
    table.node_responds(1)
    assert table.leader_of(G) == (1, 3)


def test_a_restarted_node_does_not_lead_groups_that_a_report_has_ended() -> None:
    table = LeaderTable(9)
    table.observe(1, LeaderNews(G, 3, 1, (1, 2)))
    table.node_gone(1)
    table.report(1, {G: 3})
    table.report(1, {})
    table.node_responds(1)
    assert table.leader_of(G) == (-1, 3)


def test_a_successor_is_expected_only_for_a_leader_that_hands_over() -> None:
    def led() -> LeaderTable:
        table = LeaderTable(9)
        assert table.expects_leader(G), "the first one"
        table.observe(1, LeaderNews(G, 3, 1, (1, 2)))
        assert not table.expects_leader(G)
        return table

    follower, bystander, bereft = led(), led(), led()
    follower.set(G, 4, -1)
    bystander.observe(1, LeaderNews(G, 3, -1, ()))
    bereft.node_gone(1)
    bereft.set(G, 4, -1)
    assert [table.expects_leader(G) for table in (follower, bystander, bereft)] == [True, True, False]

    follower.set(G, 4, 2)
    follower.node_gone(2)
    bystander.stop_expecting(G)
    assert not follower.expects_leader(G) and not bystander.expects_leader(G)
