"""Followers, and the messages that tests give them."""

from __future__ import annotations

from raft.core.core import RaftCore
from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from tests.support.memory_log import MemoryLog
from tests.unit.raft.core.cluster import LIMITS
from wal.entry import Entry, EntryKind


def follower(terms: list[int], term: int = 0, voters: tuple[int, ...] = (1, 2, 3)) -> RaftCore:
    """Replica 1 with one flushed entry per element of `terms`, in hard state `term` (at least the last entry's)."""
    log = MemoryLog(encode(simple(voters)))
    log.save_hard_state(max([term, *terms]), 0)
    log.append([Entry(t, index, EntryKind.DATA, (b"x",), 1, 0, index - 1, 1) for index, t in enumerate(terms, 1)])
    log.take_flush()
    log.finish_flush()
    return RaftCore(1, log, LIMITS)


def entries(*terms: int, start: int = 1) -> list[Entry]:
    return [Entry(term, index, EntryKind.DATA, (b"x",), 1, 0, index - 1, 1) for index, term in enumerate(terms, start)]


def outgoing(core: RaftCore) -> list[Message]:
    """All outgoing messages of the core, after the flush that some of them need."""
    if core.log.take_flush():
        core.log.finish_flush()
    after = [message for message in core.take_messages_after_flush() if core.still_true(message)]
    core.on_flushed()
    for message in after:
        if message.receiver == core.replica:
            core.step(message, False)
    found, core.messages = core.messages + [message for message in after if message.receiver != core.replica], []
    return found


def append(term: int, index: int, log_term: int, sent: list[Entry], commit: int = 0, sender: int = 2) -> Message:
    return Message(MessageType.APPEND, sender, 1, term, index, log_term, commit, sent)
