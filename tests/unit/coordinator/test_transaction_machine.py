"""Rules of the transaction coordinator (KIP-98, KIP-360, KIP-588, KIP-890) and the encoding of its records."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from broker.coordinator.runtime.machine import Applied, Outcome
from broker.coordinator.transactions import machine
from broker.coordinator.transactions.machine import Answer, ProducerIdNeededError, TransactionMachine
from broker.coordinator.transactions.records import decode_key, decode_value, encode_key, encode_value
from broker.coordinator.transactions.state import DECIDED, EPOCH_EXHAUSTED, EPOCH_MAX, Transaction, TransactionState
from chronik._base.errors import DamageError
from chronik._kafka.errors import ErrorCode
from tests.support.examples import examples

S = TransactionState
TX = "tx"
P0, P1 = ("t", 0), ("t", 1)


class Steps:
    """A state machine whose records are applied at once."""

    def __init__(self) -> None:
        self.machine = TransactionMachine()
        self.now = 1_000
        self.ids = iter(range(100, 200))
        self.offset = 0

    def apply(self, outcome: Outcome[Any]) -> Any:
        for write in outcome.records:
            self.machine.replay(Applied(self.offset, self.now, write.key, write.value, (), -1, -1))
            self.offset += 1
        self.now += 1
        return outcome.response

    @property
    def state(self) -> Transaction:
        return self.machine.transactions[TX]

    def init(self, expected: tuple[int, int] | None = None) -> Answer:
        try:
            return self.apply(self.machine.init_producer(TX, 5_000, expected, -1, self.now))
        except ProducerIdNeededError:
            return self.apply(self.machine.init_producer(TX, 5_000, expected, next(self.ids), self.now))

    def add(self, producer: tuple[int, int], *partitions: tuple[str, int], version: int = 0) -> ErrorCode:
        return self.apply(self.machine.add_partitions(TX, producer, partitions or (P0,), version, self.now)).error

    def end(self, producer: tuple[int, int], commit: bool = True, version: int = 0) -> Answer:
        try:
            return self.apply(self.machine.end(TX, producer, commit, version, -1, self.now))
        except ProducerIdNeededError:
            return self.apply(self.machine.end(TX, producer, commit, version, next(self.ids), self.now))

    def complete(self) -> bool:
        if self.state.state in DECIDED:
            self.machine.markers_committed(TX, self.now)
        return self.apply(self.machine.complete(TX))

    def time_out(self, producer: tuple[int, int]) -> None:
        try:
            self.apply(self.machine.abort_timed_out(TX, producer, -1, self.now))
        except ProducerIdNeededError:
            self.apply(self.machine.abort_timed_out(TX, producer, next(self.ids), self.now))

    def put(self, **fields: Any) -> None:
        """Change the state directly."""
        changed = self.state._replace(**fields)
        self.machine.replay(Applied(self.offset, self.now, encode_key(TX), encode_value(changed), (), -1, -1))


@pytest.fixture
def t() -> Steps:
    return Steps()


def test_a_commit_goes_through_all_states(t: Steps) -> None:
    assert t.init() == Answer(ErrorCode.NONE, 100, 0)
    assert t.state.state is S.EMPTY
    assert t.add((100, 0), P0, P1) is ErrorCode.NONE
    assert (t.state.state, t.state.partitions) == (S.ONGOING, {P0, P1})
    assert t.end((100, 0)).error is ErrorCode.NONE
    assert (t.state.state, t.state.epoch) == (S.PREPARE_COMMIT, 0)
    assert t.end((100, 0)).error is ErrorCode.CONCURRENT_TRANSACTIONS
    assert t.end((100, 0), False).error is ErrorCode.CONCURRENT_TRANSACTIONS, "a decision is final"
    assert t.add((100, 0)) is ErrorCode.CONCURRENT_TRANSACTIONS
    assert t.complete() and not t.complete()
    assert (t.state.state, t.state.partitions) == (S.COMPLETE_COMMIT, frozenset())
    assert t.end((100, 0)).error is ErrorCode.NONE, "a retry after the end"
    assert t.end((100, 0), False).error is ErrorCode.INVALID_TXN_STATE
    assert t.add((100, 0)) is ErrorCode.NONE, "the next transaction"


def test_a_new_instance_replaces_a_producer_id_from_before_the_start_once() -> None:
    t = Steps()
    assert t.init() == Answer(ErrorCode.NONE, 100, 0)
    assert t.apply(t.machine.init_producer(TX, 5_000, (100, 0), 500, t.now, first_new_id=500)) == Answer(ErrorCode.NONE, 100, 1)
    assert t.apply(t.machine.init_producer(TX, 5_000, None, 500, t.now, first_new_id=500)) == Answer(ErrorCode.NONE, 500, 2)
    assert t.add((100, 2)) is t.end((100, 2)).error is t.init((100, 2)).error is ErrorCode.PRODUCER_FENCED
    assert t.apply(t.machine.init_producer(TX, 5_000, None, 501, t.now, first_new_id=500)) == Answer(ErrorCode.NONE, 500, 3)


def test_requests_after_fencing_are_refused(t: Steps) -> None:
    t.init()
    t.init()
    assert t.add((100, 0)) is ErrorCode.PRODUCER_FENCED
    assert t.end((100, 0)).error is ErrorCode.PRODUCER_FENCED
    assert t.add((99, 1)) is ErrorCode.PRODUCER_FENCED
    assert t.add((101, 1)) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert t.end((101, 1)).error is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert t.machine.add_partitions("other", (100, 1), (P0,), 0, 0).response.error is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert t.end((100, 1)).error is ErrorCode.INVALID_TXN_STATE, "no transaction is open"


def test_new_producer_aborts_the_open_transaction(t: Steps) -> None:
    t.init()
    t.add((100, 0))
    assert t.init().error is ErrorCode.CONCURRENT_TRANSACTIONS
    assert (t.state.state, t.state.epoch) == (S.PREPARE_ABORT, 1), "the markers fence the old epoch"
    assert t.init().error is ErrorCode.CONCURRENT_TRANSACTIONS
    t.complete()
    assert t.init() == Answer(ErrorCode.NONE, 100, 2)


def test_producer_may_bump_its_epoch_and_retry_kip_360(t: Steps) -> None:
    t.init()
    assert t.init((100, 0)) == Answer(ErrorCode.NONE, 100, 1)
    assert t.init((100, 0)) == Answer(ErrorCode.NONE, 100, 1), "a retry after a lost response"
    assert t.init() == Answer(ErrorCode.NONE, 100, 2), "a new producer"
    assert t.init((100, 1)).error is ErrorCode.PRODUCER_FENCED
    assert t.init((7, 0)).error is ErrorCode.PRODUCER_FENCED


def test_late_init_does_not_abort_a_newer_producer(t: Steps) -> None:
    t.init()
    t.init()
    t.add((100, 1))
    assert t.init((100, 0)).error is ErrorCode.PRODUCER_FENCED
    assert t.state.state is S.ONGOING


def test_exhausted_epoch_changes_the_producer_id(t: Steps) -> None:
    t.init()
    t.put(epoch=EPOCH_EXHAUSTED)
    assert t.init((100, EPOCH_EXHAUSTED)) == Answer(ErrorCode.NONE, 101, 0)
    assert t.init((100, EPOCH_EXHAUSTED)) == Answer(ErrorCode.NONE, 101, 0), "a retry"
    assert t.init((100, 3)).error is ErrorCode.PRODUCER_FENCED


def test_fencing_at_the_last_epoch_still_works(t: Steps) -> None:
    t.init()
    t.put(epoch=EPOCH_EXHAUSTED)
    t.add((100, EPOCH_EXHAUSTED))
    assert t.init().error is ErrorCode.CONCURRENT_TRANSACTIONS
    assert t.state.epoch == EPOCH_MAX
    t.complete()
    assert t.init() == Answer(ErrorCode.NONE, 101, 1)


@pytest.mark.parametrize("epoch", [EPOCH_EXHAUSTED, EPOCH_MAX])
def test_a_transaction_at_the_last_epochs_times_out(t: Steps, epoch: int) -> None:
    """Clients never get the last epoch, but logs of earlier versions contain it."""
    t.init()
    t.put(epoch=epoch, state=S.ONGOING, partitions=frozenset({P0}))
    t.time_out((100, epoch))
    assert (t.state.state, t.state.producer_id, t.state.epoch) == (S.PREPARE_ABORT, 100, EPOCH_MAX)
    t.complete()
    assert t.add((100, epoch)) is ErrorCode.PRODUCER_FENCED, "the old producer id is fenced"
    assert t.init() == Answer(ErrorCode.NONE, 101, 1)


class TestEpochBump:
    """KIP-890 part 2."""

    @pytest.mark.parametrize("commit", [True, False])
    @pytest.mark.parametrize("first", [True, False])
    def test_end_during_previous_markers_returns_concurrent_transactions(self, t: Steps, first: bool, commit: bool) -> None:
        """Clients retry after CONCURRENT_TRANSACTIONS. PRODUCER_FENCED would be fatal."""
        t.init()
        t.add((100, 0), version=2)
        assert t.end((100, 0), first, version=2) == Answer(ErrorCode.NONE, 100, 1)
        assert t.end((100, 1), commit, version=2).error is ErrorCode.CONCURRENT_TRANSACTIONS
        t.complete()
        t.add((100, 1), version=2)
        assert t.end((100, 1), commit, version=2) == Answer(ErrorCode.NONE, 100, 2)

    def test_end_during_previous_markers_with_changed_producer_id(self, t: Steps) -> None:
        t.init()
        t.put(epoch=EPOCH_EXHAUSTED)
        t.add((100, EPOCH_EXHAUSTED), version=2)
        assert t.end((100, EPOCH_EXHAUSTED), version=2) == Answer(ErrorCode.NONE, 101, 0)
        assert t.end((101, 0), False, version=2).error is ErrorCode.CONCURRENT_TRANSACTIONS
        t.complete()
        assert t.end((101, 0), False, version=2) == Answer(ErrorCode.NONE, 101, 1)

    def test_every_end_bumps_the_epoch(self, t: Steps) -> None:
        t.init()
        t.add((100, 0), version=2)
        assert t.end((100, 0), version=2) == Answer(ErrorCode.NONE, 100, 1)
        assert (t.state.state, t.state.epoch) == (S.PREPARE_COMMIT, 1), "the markers carry the new epoch"
        assert t.end((100, 0), version=2).error is ErrorCode.CONCURRENT_TRANSACTIONS
        t.complete()
        assert t.end((100, 0), version=2) == Answer(ErrorCode.NONE, 100, 1), "a retry"
        assert t.end((100, 0), False, 2).error is ErrorCode.INVALID_TXN_STATE
        assert t.end((100, 1), version=2).error is ErrorCode.INVALID_TXN_STATE, "not a retry: this ends the next transaction, which is empty"
        assert t.add((100, 0), version=2) is ErrorCode.PRODUCER_FENCED, "a late request of the previous transaction"

    @pytest.mark.parametrize("state", [S.EMPTY, S.COMPLETE_COMMIT, S.COMPLETE_ABORT])
    def test_abort_of_an_empty_transaction_bumps_the_epoch(self, t: Steps, state: TransactionState) -> None:
        t.init()
        t.put(state=state)
        assert t.end((100, 0), False, 2) == Answer(ErrorCode.NONE, 100, 1)
        assert t.state.state is S.PREPARE_ABORT
        assert t.complete() and t.state.state is S.COMPLETE_ABORT

    def test_epoch_overflow_allocates_a_new_producer_id(self, t: Steps) -> None:
        t.init()
        t.put(epoch=EPOCH_EXHAUSTED)
        t.add((100, EPOCH_EXHAUSTED), version=2)
        assert t.end((100, EPOCH_EXHAUSTED), version=2) == Answer(ErrorCode.NONE, 101, 0)
        assert (t.state.producer_id, t.state.epoch) == (100, EPOCH_MAX), "the markers still carry the old producer id"
        assert t.add((101, 0), version=2) is ErrorCode.CONCURRENT_TRANSACTIONS
        t.complete()
        assert t.end((100, EPOCH_EXHAUSTED), version=2) == Answer(ErrorCode.NONE, 101, 0), "a retry"
        assert t.add((101, 0), version=2) is ErrorCode.NONE
        assert t.end((100, EPOCH_EXHAUSTED), version=2).error is not ErrorCode.NONE

    def test_timed_out_transaction_is_aborted_once(self, t: Steps) -> None:
        t.init()
        t.add((100, 0), version=2)
        t.time_out((100, 0))
        assert (t.state.state, t.state.epoch) == (S.PREPARE_ABORT, 1)
        t.time_out((100, 0))
        assert (t.state.state, t.state.epoch) == (S.PREPARE_ABORT, 1), "the second timeout has no effect"
        t.complete()
        assert t.end((100, 0), version=2).error is ErrorCode.PRODUCER_FENCED, "the client must not see a commit"


def test_verification(t: Steps) -> None:
    t.init()
    t.add((100, 0), P0)
    assert t.machine.verify(TX, (100, 0), P0) is ErrorCode.NONE
    assert t.machine.verify(TX, (100, 0), P1) is ErrorCode.TRANSACTION_ABORTABLE
    assert t.machine.verify(TX, (100, 1), P0) is ErrorCode.PRODUCER_FENCED
    t.end((100, 0))
    assert t.machine.verify(TX, (100, 0), P0) is ErrorCode.CONCURRENT_TRANSACTIONS
    t.complete()
    assert t.machine.verify(TX, (100, 0), P0) is ErrorCode.TRANSACTION_ABORTABLE


def test_only_idle_ids_expire(t: Steps) -> None:
    t.init()
    t.add((100, 0))
    assert not t.apply(t.machine.expire(TX, t.state.updated_ms))
    t.end((100, 0))
    t.complete()
    assert not t.apply(t.machine.expire(TX, t.state.updated_ms - 1))
    assert t.apply(t.machine.expire(TX, t.state.updated_ms))
    assert TX not in t.machine.transactions
    assert t.add((100, 0)) is ErrorCode.INVALID_PRODUCER_ID_MAPPING


transactions = st.builds(
    Transaction,
    transactional_id=st.text(max_size=20),
    producer_id=st.integers(0, 2**62),
    epoch=st.integers(0, EPOCH_MAX),
    state=st.sampled_from(list(S)),
    timeout_ms=st.integers(1, 2**31 - 1),
    partitions=st.frozensets(st.tuples(st.text(max_size=10), st.integers(0, 1000)), max_size=8),
    last_epoch=st.integers(-1, EPOCH_MAX),
    previous_producer_id=st.integers(-1, 2**62),
    next_producer_id=st.integers(-1, 2**62),
    client_version=st.integers(0, 2),
    started_ms=st.integers(-1, 2**42),
    updated_ms=st.integers(-1, 2**42),
    settled=st.integers(0, 2**53),
)


@settings(deadline=None)
@given(transactions)
def test_record_round_trip(transaction: Transaction) -> None:
    assert decode_key(encode_key(transaction.transactional_id)) == transaction.transactional_id
    assert decode_value(transaction.transactional_id, encode_value(transaction)) == transaction


@settings(deadline=None)
@given(st.binary(max_size=60))
def test_invalid_bytes_raise_damage_error(data: bytes) -> None:
    try:
        decode_value(TX, data)
    except DamageError:
        pass


def test_value_encoding_matches_kafka() -> None:
    """Version 0 byte by byte, as Kafka's TransactionLogValue writes it. Version 1 uses the compact types."""
    old = bytes.fromhex("0000" + "0000000000000064" + "0003" + "00001388" + "01" + "00000001" + "0001" + "74" + "00000002" + "00000000" + "00000001")
    times = bytes.fromhex("00000000000003e8" + "00000000000003e7")
    expected = Transaction(TX, 100, 3, S.ONGOING, 5_000, frozenset({P0, P1}), started_ms=999, updated_ms=1_000)
    assert decode_value(TX, old + times) == expected
    new = bytes.fromhex("0001" + "0000000000000064" + "0003" + "00001388" + "01" + "02" + "0274" + "03" + "00000000" + "00000001" + "00") + times
    assert encode_value(expected) == new + b"\0"
    assert decode_value(TX, new + bytes.fromhex("01" + "02" + "02" + "0002")).client_version == 2
    assert encode_key(TX) == b"\0\0\0\x02tx"
    assert decode_key(b"\0\x07later") is None, "a key of a later version is skipped"


@settings(max_examples=examples(60), deadline=None)
@given(st.lists(transactions, max_size=10), st.integers(0, 10))
def test_restored_state_equals_replayed_state(known: list[Transaction], cut: int) -> None:
    def play(machine: TransactionMachine, part: list[Transaction]) -> None:
        for one in part:
            value = None if one.state is S.DEAD else encode_value(one)
            machine.replay(Applied(0, 0, encode_key(one.transactional_id), value, (), -1, -1))

    straight, half, restored = TransactionMachine(), TransactionMachine(), TransactionMachine()
    play(straight, known)
    play(half, known[:cut])
    restored.restore(half.capture())
    play(restored, known[cut:])
    assert restored.capture() == straight.capture() and restored.transactions == straight.transactions


def test_new_transactional_ids_are_refused_when_the_state_is_too_large(t: Steps, monkeypatch: pytest.MonkeyPatch) -> None:
    """One client could otherwise use ever more ids, until no replica can be rebuilt."""
    monkeypatch.setattr(machine, "STATE_BYTES_MAX", 10_000)
    producer = t.init()
    errors = [t.apply(t.machine.init_producer(f"{number:0500}", 5_000, None, 1_000 + number, t.now)).error for number in range(100)]
    assert set(errors) == {ErrorCode.NONE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
    assert 10_000 < len(t.machine.capture()) < 12_000
    assert t.add((producer.producer_id, producer.epoch)) is ErrorCode.NONE, "known ids are used as before"
    restored = TransactionMachine()
    restored.restore(t.machine.capture())
    assert (restored.size_bytes, restored.memory_bytes) == (t.machine.size_bytes, t.machine.memory_bytes)
    for name in [name for name in t.machine.transactions if name != TX]:
        t.apply(t.machine.expire(name, t.machine.transactions[name].updated_ms))
    assert t.apply(t.machine.init_producer("new", 5_000, None, 2_000, t.now)).error is ErrorCode.NONE


def test_open_transactions_are_limited_in_size(t: Steps, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each may name every partition of the cluster."""
    producer = t.init()
    before = t.machine.memory_bytes
    many = [("t", number) for number in range(2_000)]
    assert t.apply(t.machine.add_partitions(TX, (producer.producer_id, producer.epoch), many, 0, t.now)).error is ErrorCode.NONE
    assert t.machine.memory_bytes > before + 200_000
    monkeypatch.setattr(machine, "OPEN_BYTES_MAX", 5_000)
    assert t.add((producer.producer_id, producer.epoch), ("u", 0)) is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    again = t.machine.add_partitions(TX, (producer.producer_id, producer.epoch), many, 0, t.now)
    assert again.response.error is ErrorCode.NONE, "nothing new"


def with_markers(version=0):
    """Commit a transaction, whose markers are then committed. Returns the steps and the producer of the next transaction."""
    t = Steps()
    first = t.init()[1:]
    t.add(first, version=version)
    producer = t.end(first, version=version)[1:]
    assert t.add(producer) is ErrorCode.CONCURRENT_TRANSACTIONS and not t.machine.complete(TX).records
    t.machine.markers_committed(TX, t.now)
    return t, producer


@pytest.mark.parametrize("version", [0, 2])
def test_the_next_transaction_stores_the_completion_with_its_own_record(version):
    t, producer = with_markers(version)
    outcome = t.machine.add_partitions(TX, producer, [P1], version, t.now)
    assert [decode_value(TX, write.value).state for write in outcome.records] == [S.COMPLETE_COMMIT, S.ONGOING]
    t.apply(outcome)
    assert t.state.partitions == {P1}


def test_a_late_completion_does_not_complete_the_next_decision_of_the_same_epoch():
    t, producer = with_markers()
    t.add(producer)
    t.end(producer, commit=False)
    assert not t.apply(t.machine.complete(TX))
    assert t.state.state is S.PREPARE_ABORT


def test_a_completion_outlasts_a_refused_request_and_a_renewal():
    t, producer = with_markers()
    assert t.add((producer[0], producer[1] + 1)) is ErrorCode.PRODUCER_FENCED
    t.apply(Outcome(None, tuple(t.machine.records_below(TX, t.offset))))
    assert t.apply(t.machine.complete(TX))
    assert t.state.state is S.COMPLETE_COMMIT


def test_a_completion_ends_with_the_leadership():
    t, producer = with_markers()
    t.machine.depose()
    t.machine.lead(2)
    assert t.add(producer) is ErrorCode.CONCURRENT_TRANSACTIONS
