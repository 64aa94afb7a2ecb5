"""What a group reports about followers that consumers may read from."""

import pytest

from chronik._base.errors import DamageError
from raft.core.message import Message, MessageType
from tests.unit.raft.stage import Stage


@pytest.mark.parametrize("fault", ["silence", "damage"])
def test_a_cut_off_or_damaged_replica_follows_no_leader(fault):
    stage = Stage()
    assert not stage.group.follows_leader()
    stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 1), beat=1)
    stage.settle()
    assert stage.group.follows_leader()
    if fault == "silence":
        stage.advance(2_000)
    else:
        stage.driver.elections.quarantine(stage.group, DamageError("test"))
    assert not stage.group.follows_leader()


def test_a_follower_that_responds_but_lags_is_not_current():
    stage = Stage()
    stage.lead()
    stage.answer_beats(200, 2)
    assert stage.group.current_followers() == [2]
    stage.propose(b"a")
    stage.settle()
    stage.answer_beats(1_500, 2)
    assert stage.group.serving and stage.group.current_followers() == []


def test_hastening_sends_the_commit_that_waited_for_a_heartbeat():
    stage = Stage()
    stage.lead()
    stage.propose(b"a")
    stage.settle()
    stage.acknowledge(2)
    stage.batches(2)
    stage.group.hasten_commits(True)
    stage.turn()
    assert [message.commit for batch in stage.batches(2) for _, message in batch.messages] == [stage.log.last_index]
