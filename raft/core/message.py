"""Messages between the replicas of one group. `raft.wire` packs many of them into one transport message.

`sender` and `receiver` are replica ids (`raft.core.replica_id`).
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from wal.entry import Entry


class MessageType(IntEnum):
    APPEND = 1
    APPEND_RESPONSE = 2
    PRE_VOTE = 3
    PRE_VOTE_RESPONSE = 4
    VOTE = 5
    VOTE_RESPONSE = 6
    HEARTBEAT = 7  # leader, term and commit index of one group; sent after a change, not periodically
    HEARTBEAT_RESPONSE = 8
    TIMEOUT_NOW = 9  # leadership transfer
    INSTALL_SNAPSHOT = 10  # announces a snapshot; the data is sent on a separate stream
    SNAPSHOT_STATUS = 11  # receiver to leader: installed (reject=False) or failed


CONTROL_TYPES: Final = frozenset(set(MessageType) - {MessageType.APPEND, MessageType.APPEND_RESPONSE})
"""Types sent on the control lane: all but appends and their responses."""


class Message:
    """One message. Fields by type (others are zero):

    APPEND: index, log_term = the entry before `entries`; commit.
    APPEND_RESPONSE: index = last index that is flushed and proven to match. If reject: index = the refused previous index; hint_index, log_term = the
    last index at which the logs can match, and its term.
    PRE_VOTE, VOTE: index, log_term = the candidate's last entry; transfer = vote although the leader is alive. Responses: reject. A granted
    pre-vote: index, log_term = the voter's last committed entry.
    HEARTBEAT: commit, limited to the receiver's match index. HEARTBEAT_RESPONSE: reject = the sender does not follow this leader.
    INSTALL_SNAPSHOT: index, log_term of the snapshot. SNAPSHOT_STATUS: index, reject.
    """

    __slots__ = ("commit", "entries", "hint_index", "index", "log_term", "receiver", "reject", "sender", "term", "transfer", "type")

    def __init__(
        self,
        type: MessageType,
        sender: int,
        receiver: int,
        term: int,
        index: int = 0,
        log_term: int = 0,
        commit: int = 0,
        entries: Sequence[Entry] = (),
        reject: bool = False,
        hint_index: int = 0,
        transfer: bool = False,
    ) -> None:
        self.type = type
        self.sender = sender
        self.receiver = receiver
        self.term = term
        self.index = index
        self.log_term = log_term
        self.commit = commit
        self.entries = entries
        self.reject = reject
        self.hint_index = hint_index
        self.transfer = transfer
