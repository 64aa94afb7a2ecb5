"""Log messages for elections and replication. Their texts are documented; users search for them.

Elections of `__meta` are logged at INFO and those of partitions at DEBUG, because the loss of a node can start thousands. New leaders are logged at
INFO for all groups (`raft.elections`), with one summary line for many partitions (`Repeated`).
"""

from __future__ import annotations

import logging

from raft.api import Group
from raft.core.message import Message, MessageType
from raft.core.replica_id import node_of
from wal.entry import META_GROUP, GroupId

log = logging.getLogger("chronik_raft")

REPEATED_MAX = 5
SUMMARY_AFTER_MS = 2_000
"""Longer than an election, so that the elections after the loss of a node are in one line."""


def _level(group: Group) -> int:
    return logging.INFO if group.group_id == META_GROUP else logging.DEBUG


def election_timeout(group: Group) -> None:
    log.log(_level(group), "%s: Election timeout reached", group.name)


def election_started(group: Group) -> None:
    log.log(_level(group), "%s: Starting leader election, term=%d", group.name, group.term)


def vote_requested(group: Group, message: Message) -> None:
    log.log(_level(group), "%s: RequestVote sent to node %d, term=%d", group.name, node_of(message.receiver), message.term)


def vote_granted(group: Group, message: Message) -> None:
    which = "pre-vote" if message.type == MessageType.PRE_VOTE_RESPONSE else "vote"
    log.log(_level(group), "%s: Vote granted by node %d (%s, term %d)", group.name, node_of(message.sender), which, message.term)


def append_answered(group: Group, message: Message, known_index: int) -> None:
    """`known_index`: the follower's match index before this response."""
    node = node_of(message.sender)
    if message.reject:
        log.log(_level(group), "%s: AppendEntries failed: log mismatch on node=%d, retrying from an earlier index", group.name, node)
    else:
        log.debug("%s: AppendEntries successful: node=%d, entries=%d", group.name, node, max(0, message.index - known_index))


def append_dropped(group: Group, message: Message) -> None:
    log.log(_level(group), "%s: AppendEntries failed: node %d is not connected, or too much waits for it", group.name, node_of(message.receiver))


def append_refused(group: Group, message: Message) -> None:
    """This replica does not have the entry before those in `message`. The leader continues with earlier ones."""
    index, own_term = message.index, group.log.term(message.index)
    if own_term is None:
        log.log(_level(group), "%s: log mismatch at index %d: the log ends at index %d", group.name, index, group.log.last_index)
    else:
        log.log(_level(group), "%s: log mismatch at index %d: expected term %d, got term %d", group.name, index, message.log_term, own_term)


def old_term(group: Group, message: Message) -> None:
    """The sender learns the current term from the response."""
    node = node_of(message.sender)
    log.log(_level(group), "%s: term mismatch: local=%d, remote=%d (a message of node %d)", group.name, group.term, message.term, node)


def old_leader(group: Group, message: Message) -> None:
    """A leader was cut off or paused, and has missed the election of its successor."""
    level = logging.WARNING if group.group_id == META_GROUP else logging.DEBUG
    text = "%s: Raft election conflict: node %d claims to be leader, but node %d is already leader; term %d has replaced term %d, so it steps down"
    log.log(level, text, group.name, node_of(message.sender), group.leader, group.term, message.term)


def committed(group: Group) -> None:
    log.debug("%s: Log committed: index=%d", group.name, group.commit_index)


def heartbeat_sent(node: int) -> None:
    log.debug("Heartbeat sent to follower %d", node)


class Repeated:
    """Log messages that the loss of one node can cause for thousands of partitions: the first ones are written, the others become one line.

    Use: `write` for each message, `close` regularly. Messages about `__meta` are always written, and all of them at level DEBUG.
    """

    __slots__ = ("_counts", "_ends_ms", "_log")

    def __init__(self, logger: logging.Logger = log) -> None:
        self._log = logger
        self._counts: dict[str, tuple[int, int]] = {}  # text of the summary -> (level, messages)
        self._ends_ms = 0

    def write(self, now_ms: int, level: int, summary: str, group_id: GroupId, text: str, *values: object) -> None:
        """`summary`: text with %d for the number of messages that were not written."""
        if group_id == META_GROUP or self._log.isEnabledFor(logging.DEBUG):
            self._log.log(level, text, *values)
            return
        if not self._counts:
            self._ends_ms = now_ms + SUMMARY_AFTER_MS
        count = self._counts.get(summary, (level, 0))[1] + 1
        self._counts[summary] = (level, count)
        if count <= REPEATED_MAX:
            self._log.log(level, text, *values)

    def close(self, now_ms: int) -> None:
        """Write the summaries that are due."""
        if self._counts and now_ms >= self._ends_ms:
            counts, self._counts = self._counts, {}
            for summary, (level, count) in counts.items():
                if count > REPEATED_MAX:
                    self._log.log(level, summary, count - REPEATED_MAX)
