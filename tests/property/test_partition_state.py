"""The state of a partition is a pure function of the log, and retries get their original offset after a failover."""

from __future__ import annotations

from typing import get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from broker.partition.api import AppendResult, CommandResult
from broker.partition.copy_state import COPYING, PROMOTED, SEALED, CopyState
from broker.partition.kept import Kept
from broker.partition.run_table import RunTable
from broker.partition.runs import Run
from broker.partition.shares import Change, ShareCommand, Totals
from broker.partition.state import Command, ExpireProducers, LogStart, decode_command, decode_state
from broker.partition.tier_state import Span, TierState
from broker.partition.transactions import AbortedIndex, TransactionIndex
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import MAX_SEQUENCE, TRANSACTIONAL_BIT, stored_batches
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker
from chronik._kafka.records.reader import Record, read_batches
from tests.support.examples import examples
from tests.unit.partition.fakes import Replica, batch, idempotent
from wal.entry import EntryKind

small = st.integers(0, 9)
text = st.sampled_from(["", "text"])
share_group = st.sampled_from(["a", "b"])


def log_starts(partition):
    return st.builds(LogStart, st.integers(0, partition.high_watermark + 2))


def expiries(partition):
    return st.builds(ExpireProducers, st.tuples(st.integers(1, 3)))


def copy_states(partition):
    """The source's log start may be ahead of the copy."""
    phase = st.sampled_from([COPYING, SEALED, PROMOTED])
    start_offset = st.integers(0, partition.high_watermark + 2)
    closings = st.sampled_from([0, 1, 2, 4])
    return st.builds(CopyState, phase, start_offset, epoch=small, stopped=text, closings=closings, sealed_offset=small)


@st.composite
def tier_states(draw, partition):
    """Some have a version that does not follow."""
    before = partition.tier
    version = before.version + draw(st.sampled_from([1, 1, 1, 0, 2]))
    end_offset = draw(st.integers(before.end_offset, partition.high_watermark))
    local_start_offset = draw(st.integers(before.local_start_offset, end_offset))
    span = Span(0, 0, end_offset, 100, 5, 5, "file:///bucket", f"object-{version}", 0, 100, 7)
    return TierState(version, end_offset, local_start_offset, partition.log_start_offset, (span,), ((1, 0),))


@st.composite
def share_commands(draw, partition):
    """Some have a number that does not follow, as after compaction."""
    shares = partition.shares
    number = shares.number + draw(st.sampled_from([1, 1, 1, 2]))
    paged = shares.paged or draw(st.booleans())
    runs = [Run(2 * place, 2 * place + 2, draw(small), draw(small)) for place in sorted(draw(st.sets(small, max_size=3)))]
    totals = draw(st.none() | st.builds(Totals, small, small, small))
    change = Change(20 + number, runs, draw(st.lists(small, max_size=2)), totals)
    if paged and draw(st.booleans()):
        table = RunTable()
        for one in runs:
            table.put(one)
        change = Change(change.end_offset, [], [], totals, table.pack())
    whole = draw(st.sampled_from([False, False, True]))
    return ShareCommand(number, whole, draw(st.lists(share_group, max_size=1)), {draw(share_group): change}, paged)


@st.composite
def kept_offsets(draw, partition):
    before = partition.kept
    end_offset = draw(st.integers(before.end_offset, max(before.end_offset, partition.last_stable_offset)))
    ranges = [(first, draw(st.integers(first + 1, stop))) for first, stop in before.ranges(0, end_offset) if draw(st.booleans())]
    return Kept.of(before.version + 1, end_offset, [bound for one in ranges for bound in one])


GENERATORS = {
    LogStart: log_starts,
    ExpireProducers: expiries,
    CopyState: copy_states,
    TierState: tier_states,
    ShareCommand: share_commands,
    Kept: kept_offsets,
}
"""For each kind of command: those that a log may hold after the state of this partition."""
KINDS = get_args(Command)

producer = st.integers(1, 3)
step = st.one_of(
    st.tuples(st.just("produce"), producer, st.integers(1, 3)),
    st.tuples(st.just("plain"), st.integers(1, 3), st.integers(1, 2)),
    st.tuples(st.just("epoch"), producer, st.just(0)),
    st.tuples(st.just("command"), st.integers(0, len(KINDS) - 1), st.just(0)),
    st.tuples(st.just("transaction"), st.integers(4, 6), st.integers(1, 3)),
    st.tuples(st.just("marker"), st.integers(4, 6), st.integers(0, 3)),
    st.tuples(st.just("election"), st.just(0), st.just(0)),
)


def state_of(partition):
    """The replicated state, both as users see it and as it is stored. The sizes of segments that `shares` stores differ between replicas."""
    shares = partition.shares
    groups = {name: (one.end_offset, list(one.runs), one.totals) for name, one in shares.groups.items()}
    stored = decode_state(partition.snapshot())
    return {
        "offsets": (partition.log_start_offset, partition.local_start_offset, partition.last_stable_offset, partition.high_watermark),
        "producers": list(partition.describe_producers()),
        "aborted": partition.producers.transactions.aborted.encode(),
        "copy": partition.copy_state,
        "tier": partition.tier,
        "kept": partition.kept,
        "shares": (shares.number, shares.whole_number, shares.paged, groups),
        "stored": stored._replace(transactions=None, shares=None) if shares.paged else partition.snapshot(),
    }


def replicate(replica: Replica, command: Command) -> None:
    before = state_of(replica.partition)
    results: list[CommandResult] = []
    replica.partition.propose(command, results.append)
    (entry,) = replica.collect()
    assert decode_command(entry.payload()) == command
    assert state_of(replica.partition) == before, "only a committed command changes the state"
    replica.commit()
    assert results in ([CommandResult.APPLIED], [CommandResult.OBSOLETE])
    if results == [CommandResult.OBSOLETE]:
        assert state_of(replica.partition) == before


def run(steps: list[tuple[str, int, int]], first_sequence: int, data: st.DataObject) -> Replica:
    """Return a leader after `steps`, with everything committed."""
    replica = Replica()
    replica.verify = lambda question, done: done(ErrorCode.NONE, "")
    replica.partition = replica.make_partition()
    replica.lead(1)
    sequences = dict.fromkeys(range(1, 7), first_sequence)
    epochs = dict.fromkeys(range(1, 7), 0)
    term = 1
    for kind, first, second in steps:
        if kind in ("produce", "plain", "transaction") and replica.partition.copy_state.closed:
            continue
        is_out_of_sequence = first in sequences and sequences[first] != replica.partition.producers.next_sequence(first, epochs[first])
        if kind in ("produce", "transaction") and is_out_of_sequence:
            assert replica.produce(idempotent(sequences[first], second, first, epochs[first])).error is ErrorCode.NOT_LEADER_OR_FOLLOWER
        if kind == "produce":
            assert replica.produce(idempotent(sequences[first], second, first, epochs[first])).error is ErrorCode.NONE
            sequences[first] = (sequences[first] + second) & MAX_SEQUENCE
        elif kind == "plain":
            for _ in range(second):
                replica.append(batch(first))
            replica.collect()
            replica.commit()
        elif kind == "epoch":
            epochs[first] += 1
            sequences[first] = 0
        elif kind == "transaction":
            made = build_batch([Record(0, 5, b"k", b"v")] * second, producer=(first, epochs[first], sequences[first]), attributes=TRANSACTIONAL_BIT)
            answers: list[AppendResult] = []
            replica.partition.append_transactional(memoryview(made), -1, "tx", True, answers.append)
            replica.collect()
            replica.commit()
            assert answers[0].error is ErrorCode.NONE
            sequences[first] = (sequences[first] + second) & MAX_SEQUENCE
        elif kind == "marker":
            epochs[first] += second & 1  # with and without the epoch bump of KIP-890
            replica.partition.append_marker(Marker(first, epochs[first], term, second >= 2), lambda result: None)
            replica.collect()
            replica.commit()
            if not replica.partition.producers.applied[first].batches:
                sequences[first] = 0  # a new epoch, or one that only has a marker
        elif kind == "election":
            term += 2
            replica.depose(term - 1)
            replica.lead(term)
        else:
            replicate(replica, data.draw(GENERATORS[KINDS[first]](replica.partition)))
    return replica


def follower_of(leader: Replica) -> Replica:
    """Has all entries, none applied, and other clocks."""
    follower = Replica()
    follower.wall_ms += 86_400_000
    follower.follow(leader.group.log.all)
    return follower


def test_every_kind_of_command_has_a_generator() -> None:
    assert set(GENERATORS) == set(KINDS)


@pytest.mark.area("jobs")
@pytest.mark.parametrize("frequent", KINDS)
@settings(max_examples=25, deadline=None)
@given(st.sampled_from([0, 5, MAX_SEQUENCE - 3]), st.data())
def test_state_captured_at_any_point_and_replayed_equals_a_full_replay(frequent: type, first_sequence: int, data: st.DataObject) -> None:
    rounds = data.draw(st.lists(st.lists(step, min_size=1, max_size=5), min_size=2, max_size=5))
    steps = [one for others in rounds for one in (("command", KINDS.index(frequent), 0), *others)]
    leader = run(steps, first_sequence, data)
    expected = state_of(leader.partition)
    straight = follower_of(leader)
    straight.commit()
    assert state_of(straight.partition) == expected
    assert straight.partition.snapshot() == leader.partition.snapshot()
    half = follower_of(leader)
    for cut in range(leader.group.log.last_index + 1):
        half.commit(cut)
        restored = follower_of(leader)
        restored.group.applied_index = restored.partition.restore(half.partition.capture() if cut else None)
        assert restored.group.applied_index == cut
        assert state_of(restored.partition) == state_of(half.partition)
        restored.commit()
        assert state_of(restored.partition) == expected
    assert not leader.partition.producers.overlay
    table = restored.partition.producers
    assert all(len(p.batches) <= 5 for p in table.applied.values())
    assert table.transactions.open == {name: p.first_offset for name, p in table.applied.items() if p.first_offset >= 0}


@settings(max_examples=examples(60), deadline=None)
@given(st.lists(step, max_size=25), st.data())
def test_offsets_are_dense_and_equal_for_every_reader(steps: list[tuple[str, int, int]], draws: st.DataObject) -> None:
    leader = run(steps, 0, draws)
    partition = leader.partition
    offset = 0
    for entry in leader.group.log.all:
        assert entry.base_offset == offset
        for header in stored_batches(entry.chunks if entry.kind == EntryKind.DATA else ()):
            assert header[0] == offset
            offset += header[3] + 1
    assert partition.high_watermark == partition.log_end_offset == offset
    assert 0 <= partition.log_start_offset <= offset
    if partition.local_start_offset < offset:
        data = b"".join(leader.read(partition.local_start_offset).chunks)
        got = [r.offset for r in read_batches(data)]
        assert got == list(range(got[0], offset)) and got[0] <= partition.local_start_offset


@settings(max_examples=examples(60), deadline=None)
@given(st.lists(st.integers(1, 4), min_size=1, max_size=12), st.integers(0, 12), st.integers(0, 4))
def test_retry_after_failover_gets_the_original_offset(counts: list[int], replicated: int, uncommitted: int) -> None:
    """The old leader committed some batches and replicated some more. The new one has at least the committed ones."""
    old = Replica()
    old.lead(1)
    sequence = 0
    sent: list[tuple[int, int, int]] = []  # sequence, count, offset
    for number, count in enumerate(counts):
        answers = old.append(idempotent(sequence, count))
        old.collect()
        sent.append((sequence, count, sequence))
        sequence += count
        if number < len(counts) - uncommitted:
            old.commit()
            assert answers[0].base_offset == sent[-1][2]
    new = Replica()
    committed_index = old.group.applied_index
    new.follow(old.group.log.all[: max(committed_index, min(1 + replicated, old.group.log.last_index))])
    new.lead(3)
    for first, count, offset in sent[-5:]:
        answer = new.produce(idempotent(first, count))
        assert (answer.error, answer.base_offset) == (ErrorCode.NONE, offset)
    assert new.partition.high_watermark == sequence


@settings(max_examples=examples(100), deadline=None)
@given(
    st.lists(st.tuples(st.integers(1, 4), st.sampled_from(["write", "commit", "abort", "delete"])), max_size=40),
    st.integers(0, 45),
    st.integers(0, 45),
)
def test_aborted_index_equals_a_naive_one(steps: list[tuple[int, str]], start: int, size: int) -> None:
    index = TransactionIndex()
    naive: list[tuple[int, int, int]] = []
    opened: dict[int, int] = {}
    log_start = 0
    for offset, (producer_id, what) in enumerate(steps):
        if what == "write" and producer_id not in opened:
            opened[producer_id] = offset
            index.opened(producer_id, offset)
        elif what in ("commit", "abort"):
            first = opened.pop(producer_id, None)
            index.ended(producer_id, offset, what == "commit")
            if first is not None and what == "abort":
                naive.append((producer_id, first, offset))
        elif what == "delete":
            log_start = max(log_start, offset // 2)
            index.aborted.trim(log_start)
        if offset % 7 == 0:
            index.aborted = AbortedIndex.decode(index.aborted.encode())
    end = start + size
    assert index.first_unstable_offset == min(opened.values(), default=index.first_unstable_offset)
    expected = sorted((p, first) for p, first, last in naive if last >= max(start, log_start) and first < end)
    stable = min(index.first_unstable_offset, len(steps))
    if end <= stable:
        found = index.aborted.overlapping(max(start, log_start), end)
        assert sorted(found) == expected and found == sorted(found, key=lambda item: item[1])
