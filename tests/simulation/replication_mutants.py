"""Mutants of Raft, the log and the write path of a partition. The workload `replication` finds them."""

from __future__ import annotations

from typing import Any

from broker.partition.api import AppendResult
from broker.partition.appending import Appender
from broker.partition.producers import ProducerTable, Verdict
from chronik._base.errors import DamageError
from chronik._kafka.errors import ErrorCode
from raft.core import election, follower, leader
from raft.core.core import RaftCore
from raft.core.message import Message, MessageType
from raft.core.progress import Progress
from raft.core.state import LEADER, CoreState
from raft.group import RaftGroup
from raft.receiving import Receiving
from tests.simulation.cleaning.mutants import start_installed_without_state
from tests.simulation.mutation import Mutant, Patch
from wal.checkpoints.writer import CheckpointWriter
from wal.journal import recovery
from wal.journal.journal import padded, unpack_block
from wal.logs.early import EarlyWrites, Withdrawal
from wal.logs.group_log import GroupLog
from wal.logs.jobs import CheckpointJob, FlushJob
from wal.logs.store import WalStore
from wal.segments.read_job import ReadJob
from wal.segments.segment import SegmentInfo
from wal.segments.segment_list import Segments
from wal.settings import BLOCK_BYTES


def _vote_before_fsync() -> list[Patch]:
    original = CoreState.answer

    def answer(core: CoreState, message: Message) -> None:
        if message.type == MessageType.VOTE_RESPONSE:
            core.messages.append(message)
        else:
            original(core, message)

    return [(CoreState, "answer", answer)]


def _own_entries_before_fsync() -> list[Patch]:
    def count(core: CoreState) -> None:
        if core.own_progress is not None:
            core.own_progress.acknowledge(core.log.last_index)

    return [(leader, "count_own_flush", count)]


def _append_acknowledged_before_fsync() -> list[Patch]:
    def acknowledge(core: CoreState, to: int, index: int) -> None:
        core.messages.append(Message(MessageType.APPEND_RESPONSE, core.replica, to, core.term, index))

    return [(follower, "acknowledge", acknowledge)]


def _old_term_committed_by_counting() -> list[Patch]:
    def maybe_commit(core: CoreState) -> None:
        if core.commit_to(leader.quorum_index(core)):
            leader.continue_change(core)

    return [(leader, "maybe_commit", maybe_commit)]


def _truncate_on_an_equal_entry() -> list[Patch]:
    return [(follower, "count_known", lambda core, entries: 0)]


def _no_log_check_for_votes() -> list[Patch]:
    return [(election, "is_up_to_date", lambda core, message: True), (election, "holds_commit_of", lambda core, grant: True)]


def _two_votes_in_a_term() -> list[Patch]:
    return [(election, "may_vote_for", lambda core, candidate: True)]


def _commit_not_bounded() -> list[Patch]:
    """Leader and follower both limit it, and either limit is enough. The mutant therefore removes both."""

    def send_heartbeat(core: CoreState, progress: Progress) -> None:
        core.messages.append(Message(MessageType.HEARTBEAT, core.replica, progress.replica, core.term, commit=core.commit_index))

    def commit_proven(core: CoreState, leader_commit: int, last_proven: int) -> None:
        core.commit_to(min(leader_commit, core.log.last_index))

    return [(follower, "commit_proven", commit_proven), (leader, "send_heartbeat", send_heartbeat)]


def _no_consistency_check() -> list[Patch]:
    return [(follower, "matches_previous", lambda core, index, term: index <= core.log.last_index)]


def _hard_state_not_staged() -> list[Patch]:
    return [(GroupLog, "save_hard_state", lambda log, term, vote: setattr(log, "hard_state", type(log.hard_state)(term, vote)))]


def _answers_of_old_terms_count() -> list[Patch]:
    original = election.admit

    def admit(core: CoreState, message: Message, leader_alive: bool) -> bool:
        if message.term < core.term and message.type in (MessageType.APPEND_RESPONSE, MessageType.VOTE_RESPONSE):
            return True
        return original(core, message, leader_alive)

    return [(election, "admit", admit)]


def _promise_not_checked_after_fsync() -> list[Patch]:
    return [(RaftCore, "still_true", lambda core, message: True)]


def _truncated_index_counts_as_flushed() -> list[Patch]:
    original = GroupLog.truncate_suffix

    def truncate_suffix(log: GroupLog, index: int) -> None:
        flushed, flight = log.flushed_index, log.flight_index
        original(log, index)
        log.flushed_index, log.flight_index = flushed, flight

    return [(GroupLog, "truncate_suffix", truncate_suffix)]


def _match_kept_over_a_restart() -> list[Patch]:
    def keep(core: CoreState, peer: int) -> None:
        progress = core.progress.get(peer)
        if progress is not None and progress is not core.own_progress:
            progress.become_probe(core.log.last_index + 1)
            progress.match_index = core.log.last_index

    return [(leader, "reset_peer", keep)]


def _serving_before_the_no_op() -> list[Patch]:
    original = RaftGroup.apply_committed

    def apply_committed(group: RaftGroup) -> None:
        if group.core.role == LEADER and not group.serving:
            group.serving = True
            group.machine.on_leadership(True)
        original(group)

    return [(RaftGroup, "apply_committed", apply_committed)]


def _acknowledged_when_the_leader_has_flushed() -> list[Patch]:
    original = Appender.on_flushed

    def on_flushed(appender: Appender) -> None:
        original(appender)
        appender._succeed(appender._waiting_commit.take(appender.group.log.next_offset))

    return [(Appender, "on_flushed", on_flushed)]


def _acks_1_answered_after_the_own_fsync() -> list[Patch]:
    original = Appender.on_flushed

    def on_flushed(appender: Appender) -> None:
        original(appender)
        log, queue = appender.group.log, appender._waiting_commit
        if log.flushed_index == log.last_index:
            early = [waiting for waiting in queue._ordered if not waiting.needs_isr and waiting.next_offset <= log.next_offset]
            queue._ordered = [waiting for waiting in queue._ordered if waiting not in early]
            appender._succeed(early)

    return [(Appender, "on_flushed", on_flushed)]


def _repeated_batch_answered_before_commit() -> list[Patch]:
    def answer(appender: Appender, originals: Any, acks: int, done: Any) -> AppendResult:
        return AppendResult(ErrorCode.NONE, originals[0].base_offset, 0, -1)

    return [(Appender, "_answer_retry", answer)]


def _duplicates_are_appended() -> list[Patch]:
    original = ProducerTable.check

    def check(table: ProducerTable, *args: Any, **kwargs: Any) -> Any:
        return Verdict(original(table, *args, **kwargs).changes)

    return [(ProducerTable, "check", check)]


def _lease_not_looked_at() -> list[Patch]:
    return [(RaftGroup, "lease_valid", lambda group: group.serving)]


def _flush_without_fsync() -> list[Patch]:
    original = FlushJob.run

    def run(job: FlushJob) -> None:
        file = job._file.file
        job._file.file = _Unsynced(file)
        try:
            original(job)
        finally:
            job._file.file = file

    return [(FlushJob, "run", run)]


class _Unsynced:
    def __init__(self, file: Any) -> None:
        self._file = file

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    def pwrite_durably(self, data: Any, position: int) -> None:
        self._file.pwrite(data, position)

    def fdatasync(self) -> None:
        """Do nothing."""


def _checkpoint_before_segments_are_synced() -> list[Patch]:
    original = CheckpointJob.work

    def work(job: CheckpointJob) -> None:
        job._paths = ()
        original(job)

    return [(CheckpointJob, "work", work)]


def _frame_of_an_earlier_lap() -> list[Patch]:
    """Generations are not compared: a flush from an earlier use of the file is accepted as a new one."""

    def scan(data: memoryview, path: str, salt: int, oldest_generation: int) -> list[recovery.BlockHeaderAt]:
        found: list[recovery.BlockHeaderAt] = []
        position = 0
        while position < len(data):
            header = unpack_block(data, position, salt)
            if header is None:
                position += BLOCK_BYTES
                continue
            if found:
                header.generation = found[0].header.generation
                header.number = found[-1].header.number + 1
            found.append(recovery.BlockHeaderAt(header, position))
            position += padded(header.length)
        return found if found and found[0].header.generation >= oldest_generation else []

    original = recovery.read_block

    def read(data: memoryview, header: Any, path: str, position: int) -> recovery.Block:
        own = unpack_block(data, position, 0)
        block = original(data, own or header, path, position)
        block.header = header
        return block

    return [(recovery, "scan_file", scan), (recovery, "read_block", read)]


def _payloads_not_checked_in_recovery() -> list[Patch]:
    return [(recovery, "check_payload", lambda header, payload: None)]


def _recovered_journal_not_sealed() -> list[Patch]:
    """If data that recovery has accepted is damaged later, the next recovery treats it as a torn tail."""
    return [(WalStore, "_seal_recovered", lambda store: None)]


def _terms_below_the_checkpoint_not_compared() -> list[Patch]:
    """Like checkpoints of format version 1: a replaced entry returns if the flush that replaced it is damaged."""
    original = recovery.group_from_record

    def group_from_record(record: Any, version: int) -> recovery.RecoveredGroup:
        return original(record, 1)

    return [(recovery, "group_from_record", group_from_record)]


def _failed_read_is_damage() -> list[Patch]:
    original = ReadJob.run

    def run(job: ReadJob) -> None:
        try:
            original(job)
        except OSError as error:
            raise DamageError(str(error)) from error

    return [(ReadJob, "run", run)]


def _journal_reused_before_the_checkpoint() -> list[Patch]:
    return [(CheckpointWriter, "write", lambda *args, **kwargs: None)]


def _early_pieces_not_fsynced() -> list[Patch]:
    original = EarlyWrites._write
    return [(EarlyWrites, "_write", lambda writes, write, writer, opened: original(writes, write, writer, []))]


def _early_pieces_cut_without_filling_slots() -> list[Patch]:
    original = Withdrawal.run
    return [(Withdrawal, "run", lambda one, *arguments: original(Withdrawal(one.path, one.end, ()), *arguments))]


def _slots_not_filled_in_recovery() -> list[Patch]:
    original = recovery.Replay.run

    def run(replay: recovery.Replay, scan: recovery.JournalScan) -> None:
        original(replay, scan)
        replay.empty_slots.clear()

    return [(recovery.Replay, "run", run)]


def _deposed_leader_serves_until_the_next_turn() -> list[Patch]:
    return [(Receiving, "_stepped", lambda receiving, group: group.touch())]


def _installed_state_lost_by_a_crash() -> list[Patch]:
    return [(GroupLog, "_flush_with_snapshot", lambda log, start: None)]


def _start_of_a_later_segment_sent() -> list[Patch]:
    """The newest state instead of the oldest: the follower would miss records that are not deleted."""

    def start_at(segments: Segments, offset: int) -> SegmentInfo | None:
        return next((info for info in reversed(segments.all()) if info.state_bytes), None)

    return [(Segments, "start_at", start_at)]


REPLICATION_MUTANTS = {
    "replication: vote before fsync": Mutant(_vote_before_fsync, "PromisesAreDurable"),
    "replication: leader counts itself before its fsync": Mutant(_own_entries_before_fsync, "CommittedIsFlushedOnQuorum"),
    "replication: append acknowledged before fsync": Mutant(_append_acknowledged_before_fsync),
    "replication: old term committed by counting": Mutant(_old_term_committed_by_counting),
    "replication: truncate on an equal entry": Mutant(_truncate_on_an_equal_entry),
    "replication: no log check for votes": Mutant(_no_log_check_for_votes),
    "replication: two votes in a term": Mutant(_two_votes_in_a_term),
    "replication: commit not bounded by what is proven equal": Mutant(_commit_not_bounded),
    "replication: no consistency check of the previous entry": Mutant(_no_consistency_check),
    "log: hard state not staged": Mutant(_hard_state_not_staged),
    "replication: answers of old terms count": Mutant(_answers_of_old_terms_count),
    "replication: promises not checked again after the fsync": Mutant(_promise_not_checked_after_fsync),
    "log: a truncated index counts as flushed": Mutant(_truncated_index_counts_as_flushed),
    "replication: match index kept over a restart": Mutant(_match_kept_over_a_restart),
    "replication: serving before the no-op is applied": Mutant(_serving_before_the_no_op),
    "replication: acknowledged when the leader has flushed": Mutant(
        _acknowledged_when_the_leader_has_flushed, "StaleRead|LostWrite|OffsetMoved|AcknowledgedTwice"
    ),
    "replication: acks=1 is answered after the leader's fsync": Mutant(
        _acks_1_answered_after_the_own_fsync, "StaleRead|LostWrite|OffsetMoved|AcknowledgedTwice"
    ),
    "replication: repeated batch answered before its original is committed": Mutant(_repeated_batch_answered_before_commit),
    "replication: duplicates are appended": Mutant(_duplicates_are_appended, "Duplicate", seed=1),
    "replication: lease not looked at": Mutant(_lease_not_looked_at, options={"only_fault": "stop_leader"}),
    "log: flush without fsync": Mutant(_flush_without_fsync, "DamageInvented|FlushedSurvives|HardStateSurvives"),
    "log: checkpoint before its segments are fsynced": Mutant(_checkpoint_before_segments_are_synced, "DamageInvented|FlushedSurvives"),
    "log: a stale journal frame of an earlier lap is taken for a new one": Mutant(_frame_of_an_earlier_lap),
    "log: payloads not checked in recovery": Mutant(_payloads_not_checked_in_recovery),
    "log: what recovery accepted is not sealed": Mutant(_recovered_journal_not_sealed, options={"only_fault": "damage_after_recovery"}),
    "log: terms below the checkpoint are not compared": Mutant(
        _terms_below_the_checkpoint_not_compared, options={"only_fault": "damage_replacement"}
    ),
    "log: a read that failed is damage": Mutant(_failed_read_is_damage),
    "log: journal files used again without a checkpoint": Mutant(_journal_reused_before_the_checkpoint, "DamageInvented|FlushedSurvives", seed=1),
    "write-once: a reference before the fsync of its entry": Mutant(_early_pieces_not_fsynced, "DamageInvented|FlushedSurvives", seed=7),
    "write-once: early pieces cut off without filling their slots": Mutant(_early_pieces_cut_without_filling_slots),
    "write-once: slots not filled in recovery": Mutant(_slots_not_filled_in_recovery, "DamageInvented|FlushedSurvives"),
    "replication: a deposed leader serves until the next turn": Mutant(_deposed_leader_serves_until_the_next_turn),
    "log: a log start is installed without its state": Mutant(start_installed_without_state),
    "log: an installed state is lost by a crash": Mutant(_installed_state_lost_by_a_crash),
    "log: a log begins after records that exist": Mutant(_start_of_a_later_segment_sent),
}
