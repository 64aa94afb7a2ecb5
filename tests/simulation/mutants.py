"""`python -m tests.simulation.mutants`: break one rule at a time; the simulator must notice. A surviving mutant shows an untested rule.

Each mutant replaces one small function of the real code, wherever it is imported. It is killed by a broken invariant, by an InvariantError of the
code, or if there is no progress after healing.
"""

from __future__ import annotations

import argparse
import multiprocessing
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from broker.partition.api import AppendResult
from broker.partition.appending import Appender
from broker.partition.producers import ProducerTable, Verdict
from broker.version import running
from chronik._base.errors import DamageError
from chronik._kafka.errors import ErrorCode
from raft.core import election, follower, leader
from raft.core.core import RaftCore
from raft.core.message import Message, MessageType
from raft.core.progress import Progress
from raft.core.state import LEADER, CoreState
from raft.group import RaftGroup
from raft.receiving import Receiving
from tests.simulation.cleaning.mutants import CLEANING_MUTANTS, start_installed_without_state
from tests.simulation.cleaning.workload import CLEANING
from tests.simulation.cluster import run_seed
from tests.simulation.coordinating import COORDINATORS
from tests.simulation.coordinator_mutants import COORDINATOR_MUTANTS
from tests.simulation.queues.cluster import QUEUES
from tests.simulation.queues.mutants import QUEUE_MUTANTS
from tests.simulation.whole.cluster import WHOLE
from tests.simulation.whole.mutants import NODE_MUTANTS
from tests.simulation.workload import REPLICATION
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

PACKAGES = ("raft", "wal", "broker", "chronik")
Patch = tuple[Any, str, Any]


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
    return [(election, "is_up_to_date", lambda core, message: True)]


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


MUTANTS: dict[str, Callable[[], list[Patch]]] = {
    "vote before fsync": _vote_before_fsync,
    "leader counts itself before its fsync": _own_entries_before_fsync,
    "append acknowledged before fsync": _append_acknowledged_before_fsync,
    "old term committed by counting": _old_term_committed_by_counting,
    "truncate on an equal entry": _truncate_on_an_equal_entry,
    "no log check for votes": _no_log_check_for_votes,
    "two votes in a term": _two_votes_in_a_term,
    "commit not bounded by what is proven equal": _commit_not_bounded,
    "no consistency check of the previous entry": _no_consistency_check,
    "hard state not staged": _hard_state_not_staged,
    "answers of old terms count": _answers_of_old_terms_count,
    "promises not checked again after the fsync": _promise_not_checked_after_fsync,
    "a truncated index counts as flushed": _truncated_index_counts_as_flushed,
    "match index kept over a restart": _match_kept_over_a_restart,
    "serving before the no-op is applied": _serving_before_the_no_op,
    "acknowledged when the leader has flushed": _acknowledged_when_the_leader_has_flushed,
    "repeated batch answered before its original is committed": _repeated_batch_answered_before_commit,
    "duplicates are appended": _duplicates_are_appended,
    "lease not looked at": _lease_not_looked_at,
    "flush without fsync": _flush_without_fsync,
    "checkpoint before its segments are fsynced": _checkpoint_before_segments_are_synced,
    "a stale journal frame of an earlier lap is taken for a new one": _frame_of_an_earlier_lap,
    "payloads not checked in recovery": _payloads_not_checked_in_recovery,
    "what recovery accepted is not sealed": _recovered_journal_not_sealed,
    "terms below the checkpoint are not compared": _terms_below_the_checkpoint_not_compared,
    "a read that failed is damage": _failed_read_is_damage,
    "journal files used again without a checkpoint": _journal_reused_before_the_checkpoint,
    "a reference before the fsync of its entry": _early_pieces_not_fsynced,
    "early pieces cut off without filling their slots": _early_pieces_cut_without_filling_slots,
    "slots not filled in recovery": _slots_not_filled_in_recovery,
    "a deposed leader serves until the next turn": _deposed_leader_serves_until_the_next_turn,
    "a log start is installed without its state": start_installed_without_state,
    "an installed state is lost by a crash": _installed_state_lost_by_a_crash,
    "a log begins after records that exist": _start_of_a_later_segment_sent,
    **COORDINATOR_MUTANTS,
    **NODE_MUTANTS,
    **QUEUE_MUTANTS,
    **CLEANING_MUTANTS,
}
WORKLOAD_OF = dict.fromkeys(COORDINATOR_MUTANTS, COORDINATORS) | dict.fromkeys(NODE_MUTANTS, WHOLE) | dict.fromkeys(CLEANING_MUTANTS, CLEANING)
WORKLOAD_OF |= dict.fromkeys(QUEUE_MUTANTS, QUEUES)
ONLY_FAULT_OF = {
    "lease not looked at": "stop_leader",
    "what recovery accepted is not sealed": "damage_after_recovery",
    "terms below the checkpoint are not compared": "damage_replacement",
}


@contextmanager
def mutated(name: str) -> Iterator[None]:
    """Apply a mutant for the duration of the block, in its module and wherever its module's name was imported."""
    undo: list[Patch] = []
    try:
        for owner, attribute, replacement in MUTANTS[name]():
            original = getattr(owner, attribute)
            users = [owner]
            if not isinstance(owner, type):
                users += [m for n, m in sys.modules.items() if n.split(".")[0] in PACKAGES and m is not owner and vars(m).get(attribute) is original]
            for user in users:
                undo.append((user, attribute, original))
                setattr(user, attribute, replacement)
        yield
    finally:
        for owner, attribute, original in reversed(undo):
            setattr(owner, attribute, original)


def hunt(job: tuple[str, int]) -> tuple[str, int, str]:
    """(name, seeds until killed or -1, what killed it)."""
    name, seeds = job
    workload = WORKLOAD_OF.get(name, REPLICATION)
    with mutated(name):
        for seed in range(seeds):
            try:
                run_seed(seed, workload, only_fault=ONLY_FAULT_OF.get(name, ""))
            except (TypeError, AttributeError, NameError) as error:
                return name, -1, f"the mutant no longer fits the code: {error}"
            except Exception as error:  # noqa: BLE001 - any other end but success kills the mutant
                return name, seed + 1, f"{type(error).__name__}: {error}".splitlines()[0][:110]
    return name, -1, "survived"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=500)
    parser.add_argument("--only", default="")
    parser.add_argument("--processes", type=int, default=2)
    options = parser.parse_args()
    if running() == "compiled":
        parser.error("mutants replace functions, which compiled code does not notice; run with CHRONIK_COMPILED=0")
    names = [name for name in MUTANTS if options.only in name]
    survived = 0
    print(f"{'mutant':62} {'seeds':>5}  killed by")
    with multiprocessing.Pool(options.processes) as pool:
        for name, seeds, text in pool.imap_unordered(hunt, [(name, options.seeds) for name in names], chunksize=1):
            print(f"{name:62} {seeds:5}  {text}", flush=True)
            survived += seeds < 0
    print(f"{len(names) - survived} of {len(names)} mutants killed")
    return 1 if survived else 0


if __name__ == "__main__":
    sys.exit(main())
