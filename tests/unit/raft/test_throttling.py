"""Members that are throttled while they catch up: bytes per second, in virtual time."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft.core.message import Message, MessageType
from raft.throttling import BURST_MS, STEP_BYTES_MIN, RateLimit
from tests.unit.raft.stage import Stage
from wal.settings import WalSettings

RATE = 200_000
SIZE = 20_000
ENTRIES = 100


@given(st.integers(0, 10**7), st.lists(st.tuples(st.integers(0, 3000), st.integers(0, 100_000)), max_size=50))
def test_no_period_exceeds_the_rate(rate: int, steps: list[tuple[int, int]]) -> None:
    """`steps`: (ms that pass, bytes that are taken if possible)."""
    limit, now, taken = RateLimit(rate, 0), 0, [(0, 0)]
    for passed, size in steps:
        now += passed
        if limit.allows(now):
            limit.take(size)
            taken.append((now, size))
    for first in range(len(taken)):
        for last in range(first, len(taken)):
            elapsed = taken[last][0] - taken[first][0]
            assert sum(size for _, size in taken[first:last]) <= rate * (elapsed + BURST_MS) / 1000 + 1e-3


class Lagging:
    """Node 1 leads. Node 2 has everything at once. Node 3 has nothing yet, and acknowledges what it gets."""

    def __init__(self, **wal: int) -> None:
        self.stage = Stage(wal=WalSettings(journal_file_bytes=8 << 20, reserve_bytes=0, **wal))
        self.held = 0
        self.stage.lead()
        self.write(ENTRIES)
        self.stage.batches(3)
        self.stage.answer_beats(2000, 2, 3)

    def write(self, entries: int) -> None:
        for _ in range(entries):
            self.stage.propose(b"x" * SIZE)
            self.stage.settle()
            self.stage.acknowledge(2)
        assert self.stage.group.commit_index == self.stage.log.last_index, "the throttled member delays no commit"

    def copied_in(self, milliseconds: int) -> int:
        """Let time pass. Returns the bytes of the entries that were sent to node 3."""
        stage, size = self.stage, 0
        for _ in range(milliseconds // 10):
            stage.advance(10)
            for batch in stage.batches(3):
                appends = [message for _, message in batch.messages if message.type == MessageType.APPEND]
                size += sum(entry.size for message in appends for entry in message.entries)
                for message in appends:
                    self._answer(message)
            stage.respond(2, beat=stage.driver.peers[2].beat)
            stage.respond(3, beat=stage.driver.peers[3].beat)
        return size

    def _answer(self, append: Message) -> None:
        term, end = self.stage.core.term, append.index + len(append.entries)
        if append.index <= self.held:
            self.held = max(self.held, end)
            response = Message(MessageType.APPEND_RESPONSE, 3, 1, term, end, term)
        else:
            response = Message(MessageType.APPEND_RESPONSE, 3, 1, term, append.index, term, reject=True, hint_index=self.held)
        self.stage.respond(3, response)
        self.stage.settle()

    def throttle(self, rate: int) -> RateLimit:
        limit = RateLimit(rate, self.stage.clock.now)
        self.stage.group.throttle({3: [limit]})
        return limit

    @property
    def is_complete(self) -> bool:
        return self.stage.core.progress[3].match_index == self.stage.log.last_index


@pytest.fixture
def lagging() -> Lagging:
    return Lagging()


def test_without_a_limit_everything_is_copied_at_once(lagging: Lagging) -> None:
    assert lagging.copied_in(3000) == SIZE * ENTRIES and lagging.is_complete


def test_the_rate_is_used_and_not_exceeded(lagging: Lagging) -> None:
    lagging.throttle(RATE)
    lagging.copied_in(1000)
    assert 3 * RATE <= lagging.copied_in(4000) <= 4 * RATE + RATE * BURST_MS // 1000 + STEP_BYTES_MIN


def test_a_change_acts_at_once_and_the_end_is_reached(lagging: Lagging) -> None:
    limit = lagging.throttle(0)
    assert lagging.copied_in(3000) == 0
    limit.set_rate(RATE, lagging.stage.clock.now)
    assert 0 < lagging.copied_in(1000) <= 2 * RATE
    lagging.stage.group.throttle({})
    lagging.copied_in(200)
    assert lagging.is_complete


def test_entries_in_memory_are_sent_at_once_when_the_limit_ends(lagging: Lagging) -> None:
    """They may be uncommitted. After a detour over a disk thread they could arrive when another leader has replaced them, and stop the node."""
    reads: list[object] = []
    lagging.throttle(0)
    lagging.copied_in(200)
    lagging.stage.disk.submit_catch_up = lambda job, done: reads.append(job)  # type: ignore[method-assign]
    lagging.stage.group.throttle({})
    lagging.copied_in(200)
    assert (reads, lagging.is_complete) == ([], True)


def test_several_members_and_groups_share_a_limit(lagging: Lagging) -> None:
    """Also when all of them wait for it at the same time."""
    limit, stage = lagging.throttle(RATE), lagging.stage
    others = [stage.open(number) for number in range(1, 6)]
    for group in others:
        stage.lead(group)
        group.throttle({3: [limit]})
        group.machine.waiting.append(b"x" * SIZE)  # type: ignore[attr-defined]
        group.mark_dirty()
        stage.settle()
    assert lagging.copied_in(4000) <= 4 * RATE + RATE * BURST_MS // 1000 + STEP_BYTES_MIN + SIZE


def test_records_that_are_written_meanwhile_are_throttled_until_it_has_caught_up(lagging: Lagging) -> None:
    lagging.throttle(RATE)
    lagging.copied_in(1000)
    lagging.write(5)
    assert lagging.copied_in(1000) <= 2 * RATE
    for _ in range(30):
        lagging.copied_in(1000)
    assert lagging.is_complete and not lagging.stage.group.throttled
    lagging.write(1)
    assert lagging.copied_in(50) == SIZE, "it is in sync now"


def test_heartbeats_are_not_throttled(lagging: Lagging) -> None:
    lagging.throttle(0)
    before = lagging.stage.driver.peers[3].beat
    lagging.copied_in(800)
    assert lagging.stage.driver.peers[3].beat >= before + 5  # of an idle node: every 160 ms


def test_a_new_session_and_a_new_leadership_start_again(lagging: Lagging) -> None:
    lagging.throttle(RATE)
    lagging.copied_in(500)
    lagging.stage.core.peer_reset(3)
    lagging.stage.group.touch()
    assert 0 < lagging.copied_in(2000) <= 3 * RATE
    lagging.stage.core.quorum_lost()
    lagging.stage.group.touch()
    lagging.stage.turn()
    assert not lagging.stage.group.throttled and lagging.copied_in(500) == 0


def test_a_late_acknowledgement_of_earlier_entries_does_not_end_the_copy(lagging: Lagging) -> None:
    """It moves the next index while the request for older entries waits for the rate limit."""
    lagging.throttle(RATE)
    lagging.copied_in(500)
    stage = lagging.stage
    ((_, request),) = stage.driver.catching_up._held.items()
    lagging.held = request.low
    stage.respond(3, Message(MessageType.APPEND_RESPONSE, 3, 1, stage.core.term, request.low, stage.core.term))
    lagging.throttle(100 * RATE)
    lagging.copied_in(2000)
    assert lagging.is_complete


@pytest.mark.parametrize("waited", [False, True])
def test_new_sessions_do_not_multiply_the_reads(waited: bool) -> None:
    """They begin while an older request is being read from disk, or `waited` for the rate limit."""
    lagging = Lagging(segment_bytes=192 << 10, segment_piece_bytes=64 << 10, segment_piece_bytes_max=128 << 10, cache_bytes=0)
    lagging.throttle(0)
    lagging.copied_in(200)
    stage, read = lagging.stage, lagging.stage.disk.submit_catch_up
    jobs: list[Any] = []

    def read_slowly(job: Any, done: Any) -> None:
        jobs.append(job)
        stage.clock.call_later(100, lambda: read(job, done))

    stage.disk.submit_catch_up = read_slowly  # type: ignore[method-assign]
    lagging.throttle(1000 * RATE)
    sessions = 1 if waited else 4
    for _ in range(sessions):
        stage.core.peer_reset(3)
        stage.group.touch()
        lagging.copied_in(30)
    lagging.copied_in(4000)
    needed = ENTRIES // len(jobs[0].entries) + 1
    assert lagging.is_complete and needed > 8 and len(jobs) <= needed + sessions
