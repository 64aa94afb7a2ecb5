"""Handles the messages that a follower gets from its leader (section 5.3 of the Raft paper).

The log is truncated only where an entry conflicts with the leader's (same index, other term), and never below the commit index. An acknowledgement
has the last index that the message proved to match. It is sent when everything up to there is durable.

A leader lacks committed entries only if a voter has lost its disk's newest writes. That raises ConflictError, before the log is changed.
"""

from __future__ import annotations

from collections.abc import Sequence

from chronik._base.errors import ConflictError, InvariantError
from raft.core.log_view import last_index_within_term
from raft.core.message import Message, MessageType
from raft.core.state import CoreState
from wal.entry import Entry, range_entry

APPEND_RESPONSE = MessageType.APPEND_RESPONSE


def on_append(core: CoreState, message: Message) -> None:
    core.follow(message.sender)
    if not matches_previous(core, message.index, message.log_term):
        refuse(core, message)
        return
    entries = message.entries
    last_proven = message.index
    if entries:
        last_proven = entries[-1].index
        if (entries[0].index != message.index + 1 or last_proven != message.index + len(entries)) and not follow_each_other(message.index, entries):
            return  # malformed: the entries are not consecutive
        store(core, entries)
    if last_proven > core.proven_index:
        core.proven_index = last_proven
    commit_proven(core, message.commit, last_proven)
    acknowledge(core, message.sender, last_proven)


def follow_each_other(previous: int, entries: Sequence[Entry]) -> bool:
    """Whether `entries`, some of which may be ranges, continue the index `previous`. The first range may include it."""
    first = entries[0].index - entries[0].merged
    return first <= previous + 1 <= entries[0].index and entries[-1].index + 1 - first == sum([entry.merged + 1 for entry in entries])


def matches_previous(core: CoreState, index: int, term: int) -> bool:
    """The consistency check of 5.3. Trimmed entries match, because they were committed.

    A committed entry that differs is refused like any other, so that the leader goes back to the first one that it lacks.
    """
    log = core.log
    if log.term(index) == term:
        return True
    if index >= log.first_index:
        return False
    if contradicts_commit(core, index, term):
        raise conflict(core, log.first_index)
    return True


def contradicts_commit(core: CoreState, index: int, term: int) -> bool:
    """Whether the entry at `index` is committed here with another term. A trimmed entry has no later term than the last trimmed one."""
    if index > core.commit_index:
        return False
    own_term = core.log.term(index)
    if own_term is None:
        return term > (core.log.term(core.log.first_index - 1) or 0)
    return own_term != term


def conflict(core: CoreState, index: int) -> ConflictError:
    return ConflictError(f"leader {core.leader} of term {core.term} contradicts index {index}, but {core.commit_index} is committed here", index)


def store(core: CoreState, entries: Sequence[Entry]) -> None:
    """Append those of `entries` that are new. Truncate the log first if it conflicts with them."""
    log = core.log
    first = entries[0].index - entries[0].merged
    if first <= log.last_index:
        skip = count_known(core, entries)
        if skip == len(entries):
            return
        if skip:
            entries = entries[skip:]
        head = entries[0]
        first = first_unknown(core, head)
        if first <= log.last_index:
            truncate(core, first)
        end_offset = head.base_offset + head.record_count
        if first > head.index - head.merged and head.base_offset <= log.next_offset <= end_offset:
            entries = [range_entry(head.term, first, head.index, log.next_offset, end_offset), *entries[1:]]  # only this log knows that offset
    if entries[0].base_offset != log.next_offset:
        raise InvariantError(f"entry {entries[0]!r} does not follow offset {log.next_offset}: earlier entries differ from the leader's")
    log.append(entries)
    if log.configurations[-1][0] != core.configuration_index:
        core.refresh_membership()


def count_known(core: CoreState, entries: Sequence[Entry]) -> int:
    """Number of `entries`, counted from the first, that the log already holds or has trimmed."""
    log = core.log
    first_index = log.first_index
    for position, entry in enumerate(entries):
        if entry.index >= first_index and log.term(entry.index) != entry.term:
            return position
    return len(entries)


def first_unknown(core: CoreState, entry: Entry) -> int:
    """The first index of `entry` that the log lacks, or holds with another term. It may hold the beginning of a range, but not its end.

    A binary search: two logs that have the same term at an index are equal up to there (5.3).
    """
    log = core.log
    low, high = max(entry.index - entry.merged, log.first_index), entry.index
    while low < high:
        middle = (low + high) // 2
        if log.term(middle) == entry.term:
            low = middle + 1
        else:
            high = middle
    return high


def truncate(core: CoreState, index: int) -> None:
    """Remove all entries from the conflict at `index`. If one of them is a configuration, the previous one is in force again."""
    if index <= core.commit_index:
        raise conflict(core, index)
    core.log.truncate_suffix(index)
    core.refresh_membership()


def commit_proven(core: CoreState, leader_commit: int, last_proven: int) -> None:
    """Commit up to the leader's commit index, but never beyond entries that are proven to match its log."""
    core.commit_to(leader_commit if leader_commit < last_proven else last_proven)


def acknowledge(core: CoreState, leader: int, index: int) -> None:
    """Acknowledge everything up to `index` when it is durable. Acknowledgements that wait for the same flush are merged."""
    if index <= core.log.flushed_index and core.is_settled():
        core.messages.append(Message(APPEND_RESPONSE, core.replica, leader, core.term, index))
        return
    waiting = core.open_ack
    if waiting is not None:
        if index > waiting.index:
            waiting.index = index
        return
    core.open_ack = ack = Message(APPEND_RESPONSE, core.replica, leader, core.term, index)
    core.messages_after_flush.append(ack)


def refuse(core: CoreState, message: Message) -> None:
    """The previous entry is missing or has another term. Respond with the last index at which the logs can match, skipping whole terms."""
    log = core.log
    high = min(message.index, log.last_index)
    low = core.commit_index if message.index > core.commit_index else log.first_index - 1
    hint = max(last_index_within_term(log, low, high, message.log_term), low)
    core.answer(
        Message(APPEND_RESPONSE, core.replica, message.sender, core.term, message.index, log.term(hint) or 0, reject=True, hint_index=hint),
    )


def on_heartbeat(core: CoreState, message: Message) -> None:
    """A heartbeat of the current leader. Commit up to its commit index, but only entries that were proven to match in this term."""
    core.follow(message.sender)
    commit_proven(core, message.commit, core.proven_index)
    core.answer(Message(MessageType.HEARTBEAT_RESPONSE, core.replica, message.sender, core.term))


def on_install_snapshot(core: CoreState, message: Message) -> None:
    """The leader is about to send a snapshot. Report it as installed if the log already holds all of it."""
    core.follow(message.sender)
    if contradicts_commit(core, message.index, message.log_term):
        raise conflict(core, core.log.first_index)  # the leader has trimmed the entry where the logs part
    if message.index <= core.commit_index:
        report_snapshot(core, core.commit_index)


def restore(core: CoreState, index: int, term: int, configuration: bytes, next_offset: int) -> bool:
    """Continue after an installed snapshot. Returns False if the log already holds all of it and stays, because later entries are acknowledged.

    Otherwise the snapshot replaces the whole log, and its configuration is in force, even if the log had a newer, uncommitted one.
    """
    replaced = False
    if core.log.term(index) == term:
        core.commit_to(index)
    elif index > core.commit_index:
        if term > core.term:
            core.become_follower(term, 0)  # the file arrived before any message of its term; the term must never be lower than that of the last entry
        core.log.install_snapshot(index, term, next_offset, configuration)
        core.commit_index = index
        core.proven_index = index
        core.open_ack = None
        core.mark_staged()
        core.refresh_membership()
        replaced = True
    report_snapshot(core, max(index, core.commit_index))
    return replaced


def report_snapshot(core: CoreState, index: int) -> None:
    if core.leader and core.leader != core.replica:
        core.answer(Message(MessageType.SNAPSHOT_STATUS, core.replica, core.leader, core.term, index))
