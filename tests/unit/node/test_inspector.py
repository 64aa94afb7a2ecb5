"""The unary Raft calls, which tools send."""

import asyncio

import pytest

from broker.node.inspector import Inspector
from chronik._base.errors import DamageError
from raft.core.message import Message, MessageType
from raft.transport.options import RemoteError
from tests.unit.raft.stage import GROUP, Stage

CANDIDATE = 3


async def request_vote(stage):
    request = Message(MessageType.VOTE, CANDIDATE, 1, 9, 100, 9)
    call = asyncio.ensure_future(Inspector(stage.driver, None, None).step_unary(GROUP, request))
    await asyncio.sleep(0)
    stage.settle()
    return await call


def test_an_intact_replica_grants_its_vote():
    stage = Stage()
    assert not asyncio.run(request_vote(stage)).reject
    assert stage.core.vote == CANDIDATE


def test_a_damaged_replica_gives_no_vote():
    stage = Stage()
    stage.driver.elections.quarantine(stage.group, DamageError("a checksum is wrong"))
    stage.settle()
    with pytest.raises(RemoteError, match="quarantined"):
        asyncio.run(request_vote(stage))
    assert stage.core.vote == 0
