"""The store against a naive model: after a crash, flushed entries exist, truncated ones do not, and votes never go back."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest
from crc32c import crc32c
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from chronik._base.errors import TemporaryError
from tests.simulation.files import PowerCut, SimFileSystem
from tests.support.examples import examples
from wal.api import AppliedState, HardState, Job, RewriteJob
from wal.entry import Buffer, Entry, GroupId, group_id
from wal.headroom import Headroom
from wal.journal.journal import Journal
from wal.logs.early import EarlyWrites, Withdrawal
from wal.logs.store import WalStore
from wal.logs.write_behind import WriteBehind
from wal.settings import BLOCK_BYTES, WalSettings

SETTINGS = WalSettings(
    checkpoint_segments_max=2,
    groups_per_step=1,
    journal_file_bytes=16 << 10,
    segment_bytes=32 << 10,
    segment_piece_bytes=4 << 10,
    segment_piece_bytes_max=8 << 10,
    write_once_bytes=1 << 10,
    buffer_bytes=8 << 10,
    cache_bytes=4 << 10,
    entry_overhead_bytes=0,
    reserve_bytes=64 << 10,
)
GROUPS = [group_id(bytes([7]) * 15 + bytes([i]), i) for i in range(3)]

PARTITION = GROUPS[0]
"""Begins only with segments that have a state, as partitions do. The others are trimmed by index and have no installed state, as `__meta`."""


class Same:
    """A compaction that finds nothing to remove."""

    def begin(self, state: bytes) -> None: ...

    def may_use_reserve(self) -> bool:
        return False

    def is_outdated(self, command: Buffer) -> bool:
        return False

    def payload(self, base_offset: int, payload: Buffer) -> Buffer:
        return payload


class Model:
    """Model of one group: entries by index, and the states that a crash may restore."""

    def __init__(self) -> None:
        self.base = 0  # index before the first entry
        self.base_term = 0
        self.base_offset = 0
        self.entries: list[Entry] = []
        self.term, self.vote = 0, 0
        self.commit = 0
        self.first = 1

    def copy(self) -> Model:
        other = Model()
        other.__dict__.update(self.__dict__)
        other.entries = list(self.entries)
        return other

    @property
    def last(self) -> int:
        return self.base + len(self.entries)

    @property
    def next_offset(self) -> int:
        return self.entries[-1].base_offset + self.entries[-1].record_count if self.entries else self.base_offset

    def same_log(self, other: Model) -> bool:
        return self.signature() == other.signature()

    def signature(self) -> tuple[object, ...]:
        return (self.base, self.base_term, self.base_offset, [(e.term, e.payload_crc) for e in self.entries])


def signature(log: object, model: Model) -> tuple[object, ...]:
    """The recovered log in the form of the model."""
    entries: list[Entry] = []
    low = max(model.first, log.first_index)  # type: ignore[attr-defined]
    while low <= log.last_index:  # type: ignore[attr-defined]
        job = log.read_job(low, 3000)  # type: ignore[attr-defined]
        job.run()
        assert job.entries and job.entries[0].index == low
        for entry in job.entries:
            assert crc32c(entry.payload()) == entry.payload_crc
        entries += job.entries
        low = job.entries[-1].index + 1
    return [(e.index, e.term, e.base_offset, e.record_count, e.payload()) for e in entries]  # type: ignore[return-value]


class WalMachine(RuleBasedStateMachine):
    """`durable`: state at the last completed flush; `flight`: at the running flush. After a crash each group has exactly one of the two."""

    def __init__(self, wal: WalSettings = SETTINGS) -> None:
        super().__init__()
        self.wal = wal
        self.flush_has_run = self.background_has_run = False
        self.random = Random(1)
        self.live: dict[GroupId, Model] = {}
        self.history: dict[GroupId, list[Model]] = {}
        self.flush: Job | None = None
        self.background: Job | None = None
        self.rewrite: RewriteJob | None = None
        self.merged = 0
        self.laps = 0

    @initialize(seed=st.integers(0, 1 << 30))
    def start(self, seed: int) -> None:
        self.random = Random(seed)
        self.fs = SimFileSystem(Random(seed))
        self.fs.mkdir("/data")
        self.open()
        for gid in GROUPS:
            self.make(gid)

    def open(self):
        self.store = WalStore.open(self.fs, "/data/n", self.wal)
        self.store.access.ranges = self.random.random() < 0.9

    def make(self, gid: GroupId) -> None:
        log = self.store.create_group(gid, f"topic{gid[-1]}", b"voters")
        log.capture_state = lambda log=log: AppliedState(log.committed_index, b"x%d" % log.committed_index)
        self.live[gid] = Model()
        self.history[gid] = [Model()]
        self.note(gid)

    def note(self, gid: GroupId) -> None:
        """Record every state that a flush could make durable; a completed flush drops the earlier ones."""
        self.history[gid].append(self.live[gid].copy())

    @rule(g=st.sampled_from(GROUPS), sizes=st.lists(st.integers(0, 5000), min_size=1, max_size=4), newer=st.booleans())
    def append(self, g: GroupId, sizes: list[int], newer: bool) -> None:
        log, model = self.store.groups[g], self.live[g]
        if self.store.memory_bytes > 20_000:
            return
        term = max(model.entries[-1].term if model.entries else model.base_term, model.term) + newer
        for size in sizes:
            payload = self.random.randbytes(size)
            kind = self.random.choice([0, 1, 1, 1, 2])
            entry = Entry(term, model.last + 1, kind, [payload[:9], payload[9:]], size, crc32c(payload), model.next_offset, 3 if kind == 1 else 0)
            log.append([entry])
            model.entries.append(entry)
            self.note(g)

    @rule(free_bytes=st.none() | st.integers(0, 300_000))
    def disk(self, free_bytes: int | None) -> None:
        """Fill the disk, or free it."""
        self.fs.faults.free_bytes = free_bytes

    @rule(count=st.integers(1, 3))
    def no_descriptors(self, count: int) -> None:
        self.fs.faults.open_errors = count
        self.take_flush()
        self.background_work(3)
        self.fs.faults.open_errors = 0

    @rule(g=st.sampled_from(GROUPS), back=st.integers(1, 6))
    def truncate(self, g: GroupId, back: int) -> None:
        log, model = self.store.groups[g], self.live[g]
        index = max(model.commit + 1, model.last + 1 - back)
        if index > model.last:
            return
        log.truncate_suffix(index)
        del model.entries[index - model.base - 1 :]
        self.note(g)

    @rule(g=st.sampled_from(GROUPS), to=st.floats(0, 1))
    def commit(self, g: GroupId, to: float) -> None:
        log, model = self.store.groups[g], self.live[g]
        index = model.commit + int((log.flushed_index - model.commit) * to + 0.5)
        if index > model.commit:
            log.advance_commit(index)
            model.commit = index

    @rule(g=st.sampled_from(GROUPS), vote=st.integers(1, 3))
    def vote(self, g: GroupId, vote: int) -> None:
        log, model = self.store.groups[g], self.live[g]
        model.term, model.vote = max(model.term, log.last_term) + 1, vote
        log.save_hard_state(model.term, vote)
        self.note(g)

    @rule(again=st.booleans())
    def start_segment(self, again: bool) -> None:
        log = self.store.groups[PARTITION]
        for _ in range(1 + again):
            log.start_segment(AppliedState(log.committed_index, b"x%d" % log.committed_index))

    @rule(share=st.floats(0, 1))
    def release(self, share: float) -> None:
        log, model = self.store.groups[PARTITION], self.live[PARTITION]
        committed = model.entries[: model.commit - model.base]
        end = committed[-1].base_offset + committed[-1].record_count if committed else model.base_offset
        if end >= log.start_offset:  # this test truncates committed entries after a crash, because it has no other replicas
            log.release(log.start_offset + int((end - log.start_offset) * share + 0.5))
            self.note(PARTITION)

    @rule(steps=st.integers(1, 8))
    def merge(self, steps: int) -> None:
        """Write sealed segments again, as compaction does, here with the same payloads."""
        log = self.store.groups[PARTITION]
        if self.rewrite is None:
            sealed = log.sealed.segments()
            if len(sealed) < 2:
                return
            first = self.random.randrange(len(sealed) - 1)
            stops = [*(segment.first_index for segment in sealed), log.segments()[len(sealed)].first_index]
            self.rewrite = log.sealed.rewrite_job(sealed[first].first_index, stops[self.random.randint(first + 1, len(sealed))], Same())
        if self.rewrite is None:
            return
        try:
            ended = any(self.rewrite.step() for _ in range(steps))
        except TemporaryError, OSError:
            ended = True
        if ended:
            self.merged += self.rewrite.complete()
            self.rewrite = None

    def check_start(self) -> None:
        """An empty replica can always begin where the log begins, and misses no record that still exists."""
        log = self.store.groups[PARTITION]
        job = log.start_state_job()
        job.run()
        found = job.found
        if found is None:
            assert log.first_index == 1
            return
        assert found.data == b"x%d" % found.index and found.next_offset <= log.start_offset
        assert log.first_index - 1 <= found.index <= log.last_index and log.term(found.index) == found.term

    @rule(g=st.sampled_from(GROUPS), share=st.floats(0, 1))
    def trim(self, g: GroupId, share: float) -> None:
        log, model = self.store.groups[g], self.live[g]
        if g == PARTITION:
            return
        model.first = max(model.first, log.first_index)
        index = model.first + int((model.commit + 1 - model.first) * share)
        if index <= model.first:
            return
        offset = model.entries[index - model.base - 1].base_offset if index <= model.last else model.next_offset
        log.truncate_prefix(index, offset)
        model.first = index
        self.note(g)

    @rule(g=st.sampled_from(GROUPS), ahead=st.integers(1, 9))
    def install(self, g: GroupId, ahead: int) -> None:
        if self.random.random() < 0.7:
            return
        log, model = self.store.groups[g], self.live[g]
        term = max(log.last_term, model.term)
        index, offset = model.last + ahead, model.next_offset + 5
        log.install_snapshot(index, term, offset, b"snapshot voters")
        log.capture_state = lambda: AppliedState(log.committed_index, b"x%d" % log.committed_index)
        if g == PARTITION:
            assert log.start_segment(AppliedState(index, b"x%d" % index))
        model.base, model.base_term, model.base_offset, model.entries = index, term, offset, []
        model.commit, model.first = index, index + 1
        self.note(g)

    @rule()
    def take_flush(self) -> None:
        if self.flush is None:
            self.flush = self.store.next_flush()
            self.flush_has_run = self.flush is not None and self.random.random() < 0.7  # otherwise background jobs overtake it
            if self.flush_has_run:
                self.flush.run()

    @rule()
    def complete_flush(self) -> None:
        if self.flush is not None:
            if not self.flush_has_run:
                self.flush.run()
            self.flush.complete()
            self.flush = None

    @rule(count=st.integers(1, 5))
    def background_work(self, count: int) -> None:
        for _ in range(count):
            if self.background is None:
                self.background = self.store.next_background()
                self.background_has_run = False
                if self.random.random() < 0.7:  # otherwise flushes overtake it
                    self.run_background()
            else:
                self.complete_background()

    def run_background(self):
        if self.background is not None and not self.background_has_run:
            self.background_has_run = True
            try:
                self.background.run()
            except TemporaryError:
                self.background = None

    def complete_background(self):
        self.run_background()
        if self.background is not None:
            self.background.complete()
            self.background = None

    @rule()
    def seal(self) -> None:
        self.store.note_idle()

    @rule(rounds=st.integers(1, 20))
    def work(self, rounds: int) -> None:
        for _ in range(rounds):
            self.complete_flush()
            self.take_flush()
            self.complete_flush()
            self.background_work(2)

    @precondition(lambda self: self.store is not None)
    @rule(keep=st.sampled_from(["random", "random", "all", "none"]))
    def crash(self, keep: str, stays_full: bool = False) -> None:
        self.flush = self.background = None
        before = {g: (log.flushed_index, log.durable.hard_state, log.durable.start_offset) for g, log in self.store.groups.items()}
        self.fs.crash(self.random, keep)  # type: ignore[arg-type]
        if not stays_full:
            self.fs.faults.free_bytes = None
        self.reopen(before)

    @rule(times=st.integers(2, 3))
    def crash_again_and_again(self, times: int) -> None:
        """Crash repeatedly during a flush, which is torn each time."""
        for _ in range(times):
            for gid in GROUPS:
                self.append(gid, [BLOCK_BYTES - 128, BLOCK_BYTES - 64], False)
            self.take_flush()
            self.crash("random")

    @rule()
    def restart(self) -> None:
        self.fs.faults.free_bytes = None
        self.complete_flush()
        self.complete_background()
        before = {g: (log.flushed_index, log.durable.hard_state, log.durable.start_offset) for g, log in self.store.groups.items()}
        self.store.close()
        self.reopen(before)

    def reopen(self, before: dict[GroupId, tuple[int, HardState, int]]) -> None:
        self.rewrite = None
        self.open()
        for gid in GROUPS:
            flushed, hard_state, start_offset = before[gid]
            log = self.store.groups.get(gid)
            if log is None:
                assert flushed == 0 and hard_state == HardState(0, 0), f"group {gid!r} is gone"
                self.make(gid)
                continue
            assert not log.quarantined, log.quarantined
            assert (log.hard_state.term, log.hard_state.vote) >= hard_state
            assert log.start_offset >= start_offset
            matching = [m for m in self.history[gid] if self.fits(log, m)]
            assert matching, f"{gid[-1]}: {log.first_index}..{log.last_index} is no state that ever was"
            model = matching[-1].copy()
            assert log.last_index >= min(flushed, self.live[gid].last) or model.base, "a flushed entry is missing"
            model.term, model.vote = log.hard_state
            released = [entry.index for entry in model.entries if entry.base_offset < log.start_offset]
            model.commit = max(log.committed_index, *released[-1:], 0)  # only committed records are ever released
            model.first = max(log.first_index, 1)
            log.capture_state = lambda log=log: AppliedState(log.committed_index, b"x%d" % log.committed_index)
            self.live[gid] = model
            self.history[gid] = [model.copy()]
            if gid == PARTITION and model.base:
                assert log.applied_state is not None, "a replica cannot go on without the installed state"
            if log.applied_state is not None:
                assert log.applied_state.data == b"x%d" % log.applied_state.index
                assert log.first_index - 1 <= max(log.applied_state.index, model.base)

    @staticmethod
    def fits(log: object, model: Model) -> bool:
        if log.last_index != model.last or log.next_offset != model.next_offset:  # type: ignore[attr-defined]
            return False
        low = max(model.base + 1, log.first_index)  # type: ignore[attr-defined]
        want = [(e.index, e.term, e.base_offset, e.record_count, e.payload()) for e in model.entries[low - model.base - 1 :]]
        return signature(log, model_from(low)) == want

    @invariant()
    def readable(self) -> None:
        for gid, model in self.live.items():
            log = self.store.groups[gid]
            assert log.last_index == model.last
            assert log.flushed_index <= log.last_index
            assert log.next_offset == model.next_offset
            segments = log.segments()
            assert [s.end_offset for s in segments[:-1]] == [s.first_offset for s in segments[1:]]
            assert segments[-1] == log.active_segment()
            written = log.durable.segments
            assert log.size_bytes == written.size_bytes() + sum(entry.size for entry in log.memory_entries if entry.index > written.written_index)
            if model.entries:
                index = self.random.randrange(model.base, model.last) + 1
                entry = model.entries[index - model.base - 1]
                if index >= log.first_index:
                    assert log.term(index) == entry.term
                    got = log.memory_slice(index, 1)
                    if got is None:
                        job = log.read_job(index, 1)
                        job.run()
                        got = job.entries
                        if entry.record_count and entry.base_offset >= log.start_offset:
                            at_offset = log.read_job_at_offset(entry.base_offset + 1, 1)
                            at_offset.run()
                            assert at_offset.entries[0].index == index
                    assert got[0].payload() == entry.payload()
        self.check_start()
        unwritten = [
            entry.size
            for log in self.store.groups.values()
            for entry in log.memory_entries
            if log.reset_pending or entry.index > log.durable.segments.written_index
        ]
        assert (self.store.memory_bytes, self.store.memory_entries) == (sum(unwritten), len(unwritten))


def model_from(first: int) -> Model:
    model = Model()
    model.first = first
    return model


USUAL = (8, 3, 6, 2, 1, 0.5, 5, 5, 5, 1, 3, 0.5, 0.5, 0.5, 2, 1, 1, 4)
BUSY = (14, 1.5, 30, 0.3, 0.5, 0.3, 9, 9, 8, 0.3, 5, 0.1, 0.2, 1, 1, 0.7, 1, 0.8)
ROOMY = replace(SETTINGS, journal_file_bytes=48 << 10, segment_bytes=128 << 10)
MANY_SEGMENTS = (8, 2, 6, 1, 0.2, 0.2, 2, 2, 3, 0.5, 6, 0.2, 0.2, 0.2, 6, 0.6, 12, 1)


def run_schedule(seed: int, steps: int, weights: Sequence[float] = USUAL, size_max: int = 5000, wal: WalSettings = SETTINGS) -> WalMachine:
    """The same machine without hypothesis, for many seeds quickly. Deterministic for a `seed`. `weights`: how often each rule is used."""
    random = Random(seed)
    machine = WalMachine(wal)
    machine.start(seed)
    for _ in range(steps):
        g = random.choice(GROUPS)
        match random.choices(range(18), weights)[0]:
            case 0:
                machine.append(g, [random.randrange(size_max) for _ in range(random.randint(1, 4))], random.random() < 0.2)
            case 1:
                machine.truncate(g, random.randint(1, 6))
            case 2:
                machine.commit(g, random.random())
            case 3:
                machine.vote(g, random.randint(1, 3))
            case 4:
                machine.trim(g, random.random() ** 2)
            case 5:
                machine.install(g, random.randint(1, 9))
            case 6:
                machine.take_flush()
            case 7:
                machine.complete_flush()
            case 8:
                machine.background_work(random.randint(1, 5))
            case 9:
                machine.seal()
            case 10:
                machine.work(random.randint(1, 20))
            case 11:
                machine.crash_again_and_again(random.randint(2, 3))
            case 12:
                machine.disk(random.choice((None, random.randrange(300_000))))
            case 13:
                machine.no_descriptors(random.randint(1, 3))
            case 14:
                machine.start_segment(random.random() < 0.2)
            case 15:
                machine.release(random.random() ** 2)
            case 16:
                machine.merge(random.randint(1, 8))
            case _:
                if random.random() < 0.7:
                    machine.crash(random.choice(["random", "random", "all", "none"]))
                else:
                    machine.restart()
        machine.readable()
    return machine


@pytest.mark.parametrize("seed", range(examples(40)))
def test_any_schedule_keeps_what_was_flushed(seed: int) -> None:
    run_schedule(seed, 150)


@pytest.mark.parametrize("seed", range(examples(20)))
def test_any_schedule_keeps_and_finally_flushes_entries_larger_than_a_journal_file(seed):
    machine = run_schedule(seed, 150, size_max=SETTINGS.entry_bytes_max)
    machine.disk(None)
    machine.work(200)
    assert all(log.flushed_index == log.last_index for log in machine.store.groups.values())
    machine.crash("none")
    machine.readable()


@pytest.mark.slow
def test_any_schedule_keeps_entries_that_are_written_once(monkeypatch):
    seen = Counter()

    def write(self, *arguments, run=EarlyWrites.run):
        run(self, *arguments)
        seen.update("refused" if one.refused else "written" for one in self.writes)

    def withdraw(self, *arguments, run=Withdrawal.run):
        run(self, *arguments)
        seen["withdrawn"] += 1

    monkeypatch.setattr(EarlyWrites, "run", write)
    monkeypatch.setattr(Withdrawal, "run", withdraw)
    for seed in range(20):
        run_busy(seed)
    assert seen["written"] > 100 and seen["withdrawn"] > 30 and seen["refused"] > 3, seen


def run_busy(seed):
    machine = run_schedule(seed, 400, BUSY, wal=ROOMY)
    machine.disk(None)
    machine.work(100)
    assert all(log.flushed_index == log.last_index and not log.early_is_void() for log in machine.store.groups.values())
    machine.crash("none")
    machine.readable()


@pytest.mark.slow
def test_any_schedule_keeps_a_log_of_many_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wal.segments.rewriting.STEP_BYTES", 1)
    assert sum(run_schedule(seed, 250, MANY_SEGMENTS).merged for seed in range(30)) > 20


WITH_HEADROOM = replace(ROOMY, headroom_bytes=128 << 10)


def delete_on_full_disk(seed: int) -> None:
    """Delete records while the disk has no free byte, and lose power at any write of the work that follows. The disk is still full at the start."""
    random = Random(seed)
    machine = WalMachine(WITH_HEADROOM)
    machine.start(seed)

    def write() -> None:
        for gid in random.choices(GROUPS, (4, 1, 1), k=random.randint(1, 4)):
            machine.append(gid, [random.randrange(3000) for _ in range(random.randint(1, 3))], random.random() < 0.2)
            machine.work(random.randint(1, 2))
            machine.commit(gid, random.choice((0.5, 1, 1)))
            if random.random() < 0.3:
                machine.start_segment(False)
            machine.readable()

    for _ in range(4):
        machine.disk(None)
        while not machine.store.headroom.is_whole:
            machine.work(1)
        write()
        machine.disk(0)
        write()
        machine.start_segment(False)
        machine.release(random.choice((0.7, 1, 1)))
        machine.fs.fuse = random.randrange(60)
        with suppress(PowerCut):
            write()
            machine.merge(random.randint(1, 8))
            machine.work(20)
        machine.fs.fuse = None
        machine.crash(random.choice(["random", "random", "all", "none"]), stays_full=True)
        machine.readable()


@pytest.mark.slow
def test_power_cuts_on_a_full_disk_keep_all_records_that_are_not_deleted(monkeypatch):
    seen = Counter()

    def count(owner, name):
        original = getattr(owner, name)

        def counted(*arguments):
            result = original(*arguments)
            seen[name] += result is not False
            return result

        monkeypatch.setattr(owner, name, counted)

    count(WriteBehind, "_skip")
    count(Headroom, "release")
    count(Journal, "add_small")
    for seed in range(40):
        delete_on_full_disk(seed)
    assert min(seen["_skip"], seen["release"], seen["add_small"]) > 20, seen


TestWal = WalMachine.TestCase
TestWal.settings = settings(
    max_examples=examples(12), stateful_step_count=25, deadline=None, phases=(Phase.generate, Phase.shrink), suppress_health_check=list(HealthCheck)
)
