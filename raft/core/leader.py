"""The leader: appends entries, replicates them, commits them, transfers leadership and changes the members.

Sections 5.3, 5.4, 6 and 7 of the Raft paper; 3.10, 4 and 10.2 of the thesis.

Two rules protect committed entries: the leader counts itself only for entries that it has flushed, and it counts replicas only for entries of its own
term (5.4.2). Appends carry new entries or are probes. Entries that are no longer in memory are read from disk first. If they are trimmed, the member
gets a snapshot.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from crc32c import crc32c

from chronik._base.errors import InvariantError, check
from raft.core.log_view import last_index_within_term
from raft.core.membership import Membership, encode
from raft.core.message import Message, MessageType
from raft.core.progress import PROBE, REPLICATE, SNAPSHOT, Progress
from raft.core.reconfiguration import next_configuration, why_no_change_now, why_not_these
from raft.core.replica_id import node_of
from raft.core.state import LEADER, CoreState, ReadRequest, SnapshotRequest
from wal.entry import Entry, EntryKind

APPEND: Final = MessageType.APPEND
NO_ENTRIES: Final[tuple[Entry, ...]] = ()
NO_LIMIT: Final = 1 << 62
"""An index above all others. An empty set of voters limits nothing."""


# Entries


def become_leader(core: CoreState) -> None:
    """The election is won: append a no-op of the new term, so that older entries can commit (5.4.2, 8), and announce the leadership."""
    core.role = LEADER
    core.leader = core.replica
    core.votes = {}
    core.transferee = 0
    core.changed = True
    core.progress = {}
    core.rebuild_progress()
    for progress in core.peers:
        send_heartbeat(core, progress)
    core.term_start_index = core.log.last_index + 1
    append_own(core, (new_entry(EntryKind.NOOP, b"", 0),))
    count_own_flush(core)
    broadcast(core)


def propose(core: CoreState, entries: Sequence[Entry]) -> bool:
    """Append `entries` and send them. Returns False if this replica does not lead or is transferring leadership."""
    if core.role != LEADER or core.transferee:
        return False
    for entry in entries:
        if entry.kind == EntryKind.CONFIGURATION:
            check(False, "a configuration is proposed with propose_configuration")
    append_own(core, entries)
    broadcast(core)
    return True


def append_own(core: CoreState, entries: Sequence[Entry]) -> None:
    """Set term, index and base_offset of `entries` and stage them. The leader counts itself for them only after the flush."""
    log, term = core.log, core.term
    index, offset = log.last_index, log.next_offset
    for entry in entries:
        index += 1
        entry.term = term
        entry.index = index
        entry.base_offset = offset
        offset += entry.record_count
    log.append(entries)


def new_entry(kind: EntryKind, payload: bytes, payload_crc: int) -> Entry:
    """An entry created by the core."""
    return Entry(0, 0, kind, (payload,) if payload else (), len(payload), payload_crc)


# Replication


def broadcast(core: CoreState) -> None:
    """Send missing entries to all members, within the limits for unacknowledged appends."""
    for progress in core.peers:
        send_appends(core, progress)


def send_appends(core: CoreState, progress: Progress) -> None:
    """Send missing entries to one member, within the limits for unacknowledged appends."""
    log, limits = core.log, core.limits
    last_index = log.last_index
    while progress.may_send(limits.max_in_flight_messages, limits.max_in_flight_bytes):
        next_index = progress.next_index
        if next_index > last_index:
            if progress.state is PROBE:
                send_append(core, progress, NO_ENTRIES)
            return
        if next_index < log.first_index:
            need_snapshot(core, progress)
            return
        entries = None if progress.throttled else log.memory_slice(next_index, limits.max_message_bytes)
        if entries is None:
            progress.reading = True
            core.reads.append(ReadRequest(progress.replica, next_index, limits.max_message_bytes))
            return
        send_append(core, progress, entries)


def send_append(core: CoreState, progress: Progress, entries: Sequence[Entry]) -> None:
    """Send one APPEND with `entries`, which start at the member's next_index; a range may start before it. Without entries it is a probe."""
    previous = progress.next_index - 1
    previous_term = core.log.term(previous)
    if previous_term is None:
        raise InvariantError(f"the term of index {previous} is unknown: the log holds {core.log.first_index}..{core.log.last_index}")
    if len(entries) > core.limits.max_message_entries:
        entries = entries[: core.limits.max_message_entries]
    core.messages.append(Message(APPEND, core.replica, progress.replica, core.term, previous, previous_term, core.commit_index, entries))
    last, size = entries[-1].index if entries else previous, 0
    for entry in entries:
        size += entry.size
    progress.sent(last, size)
    commit = last if last < core.commit_index else core.commit_index
    if commit > progress.sent_commit:
        progress.sent_commit = commit


def on_append_response(core: CoreState, message: Message) -> None:
    """A member has acknowledged or refused an append of this term."""
    progress = core.progress.get(message.sender)
    if core.role != LEADER or progress is None or progress is core.own_progress:
        return
    if message.reject:
        on_append_refused(core, progress, message)
        return
    if message.index > core.log.last_index:
        return  # an index that was never sent
    advanced = progress.acknowledge(message.index)
    if not settle(progress, message.index) and not advanced:
        return
    if message.index > core.commit_index:
        maybe_commit(core)
    if core.role == LEADER:
        send_appends(core, progress)
        if core.transferee == message.sender:
            maybe_hand_over(core, progress)


def settle(progress: Progress, index: int) -> bool:
    """End a probe, or the wait for a snapshot, after an acknowledgement of `index`. Returns whether one ended."""
    if progress.state is REPLICATE:
        return False
    needed = progress.snapshot_index if progress.state is SNAPSHOT else progress.match_index
    if index < needed:
        return False
    progress.become_replicate()
    return True


def on_append_refused(core: CoreState, progress: Progress, message: Message) -> None:
    """The member does not have the previous entry: go back to where the logs can match, skipping whole terms (end of 5.3)."""
    if progress.is_stale_reject(message.index):
        if progress.snapshot_delivered and progress.state is SNAPSHOT and message.hint_index >= progress.snapshot_index:
            # The snapshot is installed, but its status message was lost. The entries after it may be trimmed by now.
            progress.become_probe(min(message.hint_index, core.log.last_index) + 1)
            send_appends(core, progress)
        return
    progress.become_probe(min(message.index, next_to_try(core, message.hint_index, message.log_term)))
    send_appends(core, progress)


def next_to_try(core: CoreState, hint_index: int, hint_term: int) -> int:
    """The next index to probe: the one after our last entry that is at or before `hint_index` and not newer than `hint_term`."""
    lowest = core.log.first_index - 1
    if hint_index < lowest:
        return hint_index + 1
    return last_index_within_term(core.log, lowest, min(hint_index, core.log.last_index), hint_term) + 1


def entries_read(core: CoreState, peer: int, entries: Sequence[Entry]) -> None:
    """Send the entries of a ReadRequest. Without entries reading has failed: `retry` repeats it, or a snapshot is sent if the log was trimmed."""
    progress = core.progress.get(peer)
    if core.role != LEADER or progress is None or not progress.reading:
        return
    progress.reading = False
    if not entries:
        progress.paused = progress.next_index >= core.log.first_index
    elif (
        max(entries[0].index - entries[0].merged, core.log.first_index) <= progress.next_index <= entries[0].index and progress.state is not SNAPSHOT
    ):
        check(entries[-1].term == core.log.term(entries[-1].index), f"entry {entries[-1]!r} was read, but the log holds another term there")
        send_append(core, progress, _within(entries, core.limits.max_message_bytes))
    send_appends(core, progress)


def _within(entries: Sequence[Entry], max_bytes: int) -> Sequence[Entry]:
    """The first `entries` that fit in `max_bytes`, at least one."""
    size = 0
    for position, entry in enumerate(entries):
        size += entry.size
        if size > max_bytes and position:
            return entries[:position]
    return entries


def throttle(core: CoreState, replicas: Collection[int]) -> None:
    """See `RaftCore.throttle`."""
    for progress in core.peers:
        progress.throttled = progress.replica in replicas


# Commit


def on_own_flush(core: CoreState) -> None:
    count_own_flush(core)
    maybe_commit(core)


def count_own_flush(core: CoreState) -> None:
    """Set the leader's own match index to what is flushed and has not been rewritten since (etcd#14370)."""
    own = core.own_progress
    if own is not None:
        own.acknowledge(core.log.flushed_index)


def maybe_commit(core: CoreState) -> None:
    """Commit what a quorum has flushed, if its last entry is of the current term. Older entries commit with it (5.4.2, figure 8)."""
    index = quorum_index(core)
    if index >= core.term_start_index and core.commit_to(index):
        continue_change(core)


def quorum_index(core: CoreState) -> int:
    """The last index that a quorum has flushed."""
    index = majority_index([progress.match_index for progress in core.voter_progress])
    if core.outgoing_progress:
        index = min(index, majority_index([progress.match_index for progress in core.outgoing_progress]))
    return index


def majority_index(matches: Sequence[int]) -> int:
    """The largest index that a majority of the voters has reached. `matches`: match index of each voter; if empty, NO_LIMIT."""
    count = len(matches)
    if count == 3:  # the usual case: the median, without a list
        a, b, c = matches
        if a > b:
            a, b = b, a
        return a if c < a else min(b, c)
    if count == 1:
        return matches[0]
    if count == 0:
        return NO_LIMIT
    return sorted(matches)[(count - 1) // 2]


def broadcast_commit(core: CoreState) -> None:
    """Send the commit index to members that have not received it with an append."""
    if core.role != LEADER:
        return
    commit = core.commit_index
    for progress in core.peers:
        if progress.sent_commit < commit and progress.sent_commit < progress.match_index:
            send_heartbeat(core, progress)


def send_heartbeat(core: CoreState, progress: Progress) -> None:
    """Announce leader, term and commit index. The commit index is limited to the member's match index."""
    commit = progress.match_index if progress.match_index < core.commit_index else core.commit_index
    progress.sent_commit = max(progress.sent_commit, commit)
    core.messages.append(Message(MessageType.HEARTBEAT, core.replica, progress.replica, core.term, commit=commit))


def on_heartbeat_response(core: CoreState, message: Message) -> None:
    """Send a heartbeat to a member that has stopped following us in the current term, because it was about to campaign."""
    progress = core.progress.get(message.sender)
    if message.reject and core.role == LEADER and progress is not None and progress is not core.own_progress:
        send_heartbeat(core, progress)


# Snapshots


def need_snapshot(core: CoreState, progress: Progress) -> None:
    """The entries for this member are trimmed: request a snapshot from the driver and announce it to the member (section 7)."""
    index = core.log.first_index - 1
    term = core.log.term(index) or 0
    progress.become_snapshot(index)
    core.snapshots.append(SnapshotRequest(progress.replica, index, term))
    core.messages.append(Message(MessageType.INSTALL_SNAPSHOT, core.replica, progress.replica, core.term, index, term))


def report_snapshot(core: CoreState, peer: int, ok: bool) -> None:
    """The transfer of a snapshot to `peer` has ended. If `ok`, wait for the member's SNAPSHOT_STATUS, because it still has to install it."""
    progress = core.progress.get(peer)
    if core.role != LEADER or progress is None or progress.state is not SNAPSHOT:
        return
    if ok:
        progress.snapshot_delivered = True
    else:
        give_up_snapshot(progress)


def give_up_snapshot(progress: Progress) -> None:
    """Go back to probing after the match index. `retry` sends the probe."""
    progress.become_probe(progress.match_index + 1)
    progress.paused = True


def on_snapshot_status(core: CoreState, message: Message) -> None:
    """The member has installed the snapshot, or failed. Its match index rises only when it acknowledges an append after the snapshot."""
    progress = core.progress.get(message.sender)
    if core.role != LEADER or progress is None or progress.state is not SNAPSHOT:
        return
    if message.reject:
        give_up_snapshot(progress)
    elif message.index >= progress.snapshot_index:
        progress.become_probe(min(message.index, core.log.last_index) + 1)
        send_appends(core, progress)


# Retries


def reset_peer(core: CoreState, peer: int) -> None:
    """The connection to `peer` or its process is new: reset its progress and probe at the end of our log."""
    progress = core.progress.get(peer)
    if core.role != LEADER or progress is None or progress is core.own_progress:
        return
    progress.reset(core.log.last_index + 1)
    send_appends(core, progress)


def retry_unsettled(core: CoreState, reachable: Collection[int] | None) -> bool:
    """See `RaftCore.retry_unsettled`."""
    if core.role != LEADER:
        return False
    unsettled = False
    for progress in core.peers:
        if (progress.state is not REPLICATE or progress.paused) and (reachable is None or node_of(progress.replica) in reachable):
            unsettled = True
            if progress.retry_due():
                retry(core, progress)
    return unsettled


def retry(core: CoreState, progress: Progress) -> None:
    """Repeat a probe that may be lost or a read that failed, or check whether a delivered snapshot is installed."""
    if progress.state is SNAPSHOT:
        if progress.snapshot_delivered:
            probe_behind_snapshot(core, progress)
    elif progress.state is REPLICATE:
        progress.paused = False
        send_appends(core, progress)
    elif not progress.reading:
        progress.paused = False
        if progress.next_index < core.log.first_index:
            need_snapshot(core, progress)
        else:
            send_append(core, progress, NO_ENTRIES)


def probe_behind_snapshot(core: CoreState, progress: Progress) -> None:
    """Probe after the snapshot: an acknowledgement proves that it is installed; a refusal is ignored."""
    previous = max(progress.snapshot_index, core.log.first_index - 1)
    core.messages.append(Message(APPEND, core.replica, progress.replica, core.term, previous, core.log.term(previous) or 0, core.commit_index))


# Leadership transfer


def transfer_leadership(core: CoreState, target: int) -> str:
    """Start a transfer of leadership to `target` (thesis 3.10). Returns "" or why not. Proposals are refused until it ends."""
    if core.role != LEADER:
        return "this replica does not lead the group"
    if target == core.replica:
        return "this replica leads already"
    if target not in core.membership.voters:
        return f"replica {target} is not a voter of the group"
    if core.transferee not in (0, target):
        return f"leadership is already being transferred to replica {core.transferee}"
    progress = core.progress[target]
    core.transferee = target
    core.changed = True
    send_appends(core, progress)
    maybe_hand_over(core, progress)
    return ""


def maybe_hand_over(core: CoreState, progress: Progress) -> None:
    """If the target of a transfer holds all entries, send TIMEOUT_NOW: it campaigns at once, without a pre-vote."""
    if progress.match_index == core.log.last_index:
        core.handed_over = True
        core.messages.append(Message(MessageType.TIMEOUT_NOW, core.replica, progress.replica, core.term))


# Membership changes


def propose_configuration(core: CoreState, voters: Collection[int], learners: Collection[int]) -> str:
    """Start a change to exactly these members. Returns "" or why not."""
    refusal = why_no_change_now(core) or why_not_these(core, frozenset(voters), frozenset(learners))
    if not refusal:
        append_configuration(core, next_configuration(core.membership, frozenset(voters), frozenset(learners)))
    return refusal


def append_configuration(core: CoreState, membership: Membership) -> None:
    """Append the configuration, use it from now on, and start replicating to new members."""
    before = core.progress
    payload = encode(membership)
    append_own(core, (new_entry(EntryKind.CONFIGURATION, payload, crc32c(payload)),))
    core.refresh_membership()
    for progress in core.peers:
        if progress.replica not in before:
            send_heartbeat(core, progress)
    if core.transferee not in core.membership.voters and not core.handed_over:
        core.transferee = 0
    broadcast(core)


def continue_change(core: CoreState) -> None:
    """The commit index has risen. If it covers the configuration, end joint consensus, or step down if this replica was removed."""
    if core.configuration_index > core.commit_index:
        return
    membership = core.membership
    if membership.voters_outgoing:
        append_configuration(core, Membership(membership.voters, membership.learners))
    elif core.replica not in membership.voters:
        retire(core)


def retire(core: CoreState) -> None:
    """Step down after the removal of this leader is committed (thesis 4.2.2). A voter with all entries gets TIMEOUT_NOW and campaigns."""
    broadcast_commit(core)
    complete = [progress for progress in core.voter_progress if progress.match_index == core.log.last_index]
    if complete:
        core.messages.append(Message(MessageType.TIMEOUT_NOW, core.replica, complete[0].replica, core.term))
    core.become_follower(core.term, 0)
