"""Errors that users search for in the log, word for word (docs/reference/contract.md)."""

from __future__ import annotations

import logging

import pytest
from crc32c import crc32c

from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from tests.unit.raft.stage import Stage
from wal.entry import Entry, EntryKind


@pytest.fixture(autouse=True)
def every_line(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "chronik_raft")


def entry(index: int, term: int) -> Entry:
    return Entry(term, index, EntryKind.DATA, (b"x",), 1, crc32c(b"x"), index - 1, 1)


def test_a_log_that_differs_from_that_of_the_leader(stage: Stage, caplog: pytest.LogCaptureFixture) -> None:
    stage.receive(2, Message(MessageType.APPEND, 2, 1, 4, entries=[entry(1, 4), entry(2, 4)]), number=1)
    stage.settle()
    stage.receive(3, Message(MessageType.APPEND, 3, 1, 6, 2, 5), number=1)
    assert "t-0: log mismatch at index 2: expected term 5, got term 4" in caplog.messages
    stage.receive(3, Message(MessageType.APPEND, 3, 1, 6, 9, 6), number=2)
    assert "t-0: log mismatch at index 9: the log ends at index 2" in caplog.messages
    stage.receive(3, Message(MessageType.APPEND, 3, 1, 6, 1, 4), number=3)
    assert len([text for text in caplog.messages if "log mismatch" in text]) == 2


def test_a_message_of_an_old_term(stage: Stage, caplog: pytest.LogCaptureFixture) -> None:
    stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 42), beat=1)
    stage.receive(3, Message(MessageType.HEARTBEAT, 3, 1, 41), beat=1)
    assert [text for text in caplog.messages if "term mismatch" in text] == ["t-0: term mismatch: local=42, remote=41 (a message of node 3)"]


def test_a_leader_that_has_missed_an_election_is_logged_once(stage: Stage, caplog: pytest.LogCaptureFixture) -> None:
    stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 42), beat=1)
    stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 40), beat=2)  # a late message of the same leader
    stage.receive(3, Message(MessageType.VOTE, 3, 1, 41), beat=1)
    assert "conflict" not in caplog.text
    for beat in (2, 3, 4):
        stage.receive(3, Message(MessageType.HEARTBEAT, 3, 1, 41), beat=beat)
    (line,) = [text for text in caplog.messages if "conflict" in text]
    assert line.startswith("t-0: Raft election conflict: node 3 claims to be leader, but node 2 is already leader; term 42 has replaced term 41")


def test_a_snapshot_that_is_older_than_the_log(stage: Stage, caplog: pytest.LogCaptureFixture) -> None:
    stage.machine.install = lambda index, data: None  # type: ignore[attr-defined]
    assert stage.group.install_snapshot(999, 1, encode(simple([1, 2, 3])), 999, b"")
    assert not stage.group.install_snapshot(500, 1, encode(simple([1, 2, 3])), 500, b"")
    assert "t-0: cannot install snapshot: index 500 < first log index 1000; it is not needed" in caplog.messages
