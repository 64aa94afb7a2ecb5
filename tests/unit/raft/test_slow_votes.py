"""Elections end although votes take longer than the election timeout, as with slow disks or overloaded nodes."""

from __future__ import annotations

from functools import partial

from raft.core.core import Role
from raft.core.message import Message, MessageType
from tests.unit.raft.stage import Stage

VOTE_MS = 3000


def campaign_until_leader(stage: Stage, milliseconds: int) -> None:
    """Node 2 grants pre-votes at once, and votes after VOTE_MS."""
    end = stage.clock.now + milliseconds
    while stage.core.role != Role.LEADER and stage.clock.now < end:
        stage.answer_beats(20, 2)
        stage.settle()
        for message in [message for batch in stage.batches(2) for _, message in batch.messages]:
            if message.type == MessageType.PRE_VOTE:
                stage.respond(2, Message(MessageType.PRE_VOTE_RESPONSE, 2, 1, message.term))
            elif message.type == MessageType.VOTE:
                stage.clock.call_later(VOTE_MS, partial(stage.respond, 2, Message(MessageType.VOTE_RESPONSE, 2, 1, message.term)))


def test_a_candidate_waits_longer_after_terms_without_a_leader() -> None:
    stage = Stage()
    campaign_until_leader(stage, 20_000)
    assert stage.core.role == Role.LEADER


def test_a_voter_waits_longer_too_until_it_knows_a_leader() -> None:
    stage = Stage()
    for term in range(1, 6):
        stage.receive(2, Message(MessageType.VOTE, 2, 1, term))
        stage.settle()
    stage.answer_beats(VOTE_MS - 100, 2)
    assert stage.core.role == Role.FOLLOWER
    stage.lead()
    stage.core.resign()
    stage.group.touch()
    stage.answer_beats(1600, 2)
    assert stage.core.role == Role.PRE_CANDIDATE
