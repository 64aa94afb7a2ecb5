"""`Partition.propose`: each command gets one result, and a definite one only if it is certain."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from broker.partition.api import CommandResult
from broker.partition.config import TopicConfig
from broker.partition.state import LogStart, decode_command, encode_command
from broker.partition.tier_state import TierState
from chronik._kafka.errors import ErrorCode
from raft.api import Proposal
from tests.unit.partition.fakes import Replica, batch, idempotent
from wal.entry import EntryKind

FIRST = TierState(version=1, end_offset=2)
SECOND = TierState(version=2, end_offset=3)


@pytest.fixture
def leader():
    replica = Replica()
    replica.lead()
    replica.produce(batch(5))
    return replica


def propose(replica, command):
    results = []
    replica.partition.propose(command, results.append)
    return results


def add_command(replica, term, command):
    payload = encode_command(command)
    replica.group.log.add(term, Proposal(EntryKind.COMMAND, (payload,), len(payload), 0, 0))


def contents(entries):
    """The commands, and the number of records of other entries."""
    return [decode_command(entry.payload()) if entry.kind == EntryKind.COMMAND else entry.record_count for entry in entries]


def test_each_command_is_answered_when_its_own_entry_is_applied(leader):
    first = propose(leader, FIRST)
    second = propose(leader, SECOND)
    entries = leader.collect()
    leader.flush()
    assert contents(entries) == [FIRST, SECOND]
    assert first == second == []
    leader.commit(entries[0].index)
    assert (first, second) == ([CommandResult.APPLIED], [])
    leader.commit()
    leader.depose(2)
    assert first == second == [CommandResult.APPLIED]


def test_a_callback_sees_the_new_state_and_may_propose_again(leader):
    seen = []

    def done(result):
        seen.append(leader.partition.tier)
        leader.partition.propose(SECOND, seen.append)

    leader.partition.propose(FIRST, done)
    for _ in range(2):
        leader.collect()
        leader.commit()
    assert seen == [FIRST, CommandResult.APPLIED]


def test_a_command_that_the_replicas_ignore_is_obsolete(leader):
    results = [propose(leader, command) for command in (FIRST, replace(FIRST, end_offset=4))]
    leader.collect()
    leader.commit()
    assert results == [[CommandResult.APPLIED], [CommandResult.OBSOLETE]]
    assert leader.partition.tier == FIRST


def test_a_function_is_called_once_for_all_who_wait_with_it(leader):
    offsets = [1]

    def make():
        return encode_command(LogStart(offsets[-1]))

    early = propose(leader, make)
    offsets.append(2)
    joined = propose(leader, make)
    (shared,) = leader.collect()
    offsets.append(3)
    late = propose(leader, make)
    assert contents([shared, *leader.collect()]) == [LogStart(2), LogStart(3)]
    leader.commit(shared.index)
    assert (early, joined, late) == ([CommandResult.APPLIED], [CommandResult.APPLIED], [])


def test_a_function_without_a_command_holds_nothing_up(leader):
    results = propose(leader, lambda: None)
    propose(leader, FIRST)
    leader.append(batch(2))
    assert contents(leader.collect()) == [2, FIRST]
    assert results == [CommandResult.OBSOLETE]


def test_commands_and_batches_take_turns(leader):
    for count in (1, 2, 3):
        leader.append(batch(count))
    for offset in (1, 2):
        propose(leader, LogStart(offset))
    assert contents(leader.collect(max_bytes=1)) == [LogStart(1), 1, LogStart(2), 2, 3]


def test_a_follower_appends_nothing():
    follower = Replica()
    assert propose(follower, FIRST) == [CommandResult.NOT_APPENDED]
    follower.lead()
    assert follower.collect() == []


def test_lost_leadership_is_definite_only_before_the_append(leader):
    appended = propose(leader, FIRST)
    leader.collect()
    waiting = propose(leader, SECOND)
    leader.depose(2)
    assert propose(leader, SECOND) == waiting == [CommandResult.NOT_APPENDED]
    assert appended == [CommandResult.UNKNOWN]
    leader.lead(3)
    assert leader.collect() == []
    assert leader.partition.tier == FIRST
    assert appended == [CommandResult.UNKNOWN]


def test_a_callback_of_a_deposed_leader_cannot_propose(leader):
    again = []
    leader.partition.propose(FIRST, lambda result: leader.partition.propose(FIRST, again.append))
    leader.depose(2)
    assert again == [CommandResult.NOT_APPENDED]


def test_a_truncated_command_is_unknown(leader):
    """Another replica may have the entry, win the next election and commit it."""
    results = propose(leader, FIRST)
    (entry,) = leader.collect()
    leader.group.log.truncate(entry.index)
    leader.depose(2)
    assert results == [CommandResult.UNKNOWN]


def test_another_terms_entry_at_the_same_index_is_not_taken_for_ours(leader):
    results = propose(leader, FIRST)
    (entry,) = leader.collect()
    leader.group.log.truncate(entry.index)
    leader.group.term = 2  # the partition has not been notified yet
    add_command(leader, 2, replace(FIRST, end_offset=4))
    leader.commit()
    assert results == [CommandResult.UNKNOWN]


@pytest.mark.parametrize("successor", ["command", "batch"])
def test_a_refused_command_does_not_get_the_result_of_the_next_entry(leader, successor):
    refused = propose(leader, FIRST)
    leader.group.refusing = True
    leader.collect()
    leader.group.refusing = False
    if successor == "command":
        propose(leader, LogStart(1))
    else:
        leader.append(batch())
    assert len(leader.collect()) == 1
    leader.commit()
    assert refused == [CommandResult.UNKNOWN]


def test_a_log_start_is_not_denied_while_a_higher_one_may_be_committed(leader):
    answers = []
    leader.partition.advance_log_start(4, lambda error, offset: answers.append(error))
    leader.collect()
    leader.partition.advance_log_start(3, lambda error, offset: answers.append(error))
    leader.depose(2)
    assert answers == [ErrorCode.REQUEST_TIMED_OUT] * 2


def test_a_producer_that_writes_while_its_expiry_waits_stays(leader):
    leader.produce(idempotent(0))
    leader.partition.tick(0)
    assert leader.partition.tick(leader.partition.config.producer_id_expiration_ms)
    leader.append(idempotent(1))
    assert contents(leader.collect()) == [1]


def test_a_late_closing_does_not_follow_a_higher_one(leader):
    leader.partition.propose_closing(2)
    entries = leader.collect()
    leader.partition.propose_closing(1)
    assert [state.closings for state in contents(entries + leader.collect())] == [2]


def test_the_changes_of_a_copy_keep_their_place_between_its_batches():
    replica = Replica(TopicConfig(mirror="old"))
    replica.lead()
    writer = replica.partition.copy_writer()
    writer.skip_to(3)
    for start_offset in (1, 2):
        writer.change(replace(writer.state, start_offset=start_offset))
    writer.skip_to(7)
    propose(replica, FIRST)
    entries = replica.collect()
    copied = [getattr(one, "start_offset", one) for one in contents(entries) if one != FIRST]
    assert copied == [3, 1, 2, 4]
    assert FIRST in contents(entries)
    assert writer.pending_bytes == replica.pending_reported == 0
