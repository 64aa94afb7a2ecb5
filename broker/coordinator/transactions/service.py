"""The transaction coordinators of one node, for handlers and for other nodes.

A request that must wait for the markers of the previous transaction waits here for a moment before it gets CONCURRENT_TRANSACTIONS: the client would
only sleep and retry. Loop thread only; no asyncio.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import NamedTuple

import msgspec

from broker.coordinator.runtime.coordinators import Coordinators
from broker.coordinator.runtime.internal_topics import TRANSACTIONS_TOPIC
from broker.coordinator.runtime.machine import Outcome
from broker.coordinator.runtime.shard import Shard
from broker.coordinator.transactions.gate import CommitGate
from broker.coordinator.transactions.leader import Leader
from broker.coordinator.transactions.machine import Answer, ProducerIdNeededError, TransactionMachine
from broker.coordinator.transactions.markers import MarkerReceiver, MarkerSender, SenderParts
from broker.coordinator.transactions.state import DECIDED, NO_PRODUCER_ID, VERSION_EPOCH_BUMP, Producer, TopicPartition, Transaction
from broker.coordinator.transactions.verifier import Verifier
from broker.coordinator.transactions.wire import METHOD_MARKERS, decode_questions, encode_errors
from broker.io.ages import Ages
from broker.io.steps import CHANGE, TURN, Steps, run_steps
from broker.partition.verification import TransactionQuestion
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock

MARKERS_WAIT_MS = 200
TICK_MS_MIN = 100
TICK_MS_MAX = 1_000
EXPIRY_INTERVAL_MS_MAX = 60_000
ROOM_INTERVAL_MS = 5_000
_RETRIED = frozenset(
    (
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
    )
)
"""Errors from which a client concludes nothing."""

Run = Callable[[TransactionMachine, int], Outcome[Answer]]
"""(machine, new producer id or -1) -> outcome of the operation."""


class ServiceParts(NamedTuple):
    """Services of the node. `allocate(done)` passes a new producer id to `done`, or None if none is available now."""

    node_id: int
    sender: SenderParts
    wall_time_ms: Callable[[], int]
    settings: Mapping[str, object]
    allocate: Callable[[Callable[[int | None], None]], None]
    ages: Callable[[], Ages] | None = None  # the measure by which ids and transactions expire, if that is not `wall_time_ms`


class TransactionService:
    """One per node. Call `observe` when a replica of `__transaction_state` is opened, `start` when the node serves, `stop` before it stops."""

    def __init__(self, parts: ServiceParts, receiver: MarkerReceiver) -> None:
        self._parts = parts
        self._clock: Clock = parts.sender.clock
        self._sender: MarkerSender | None = None
        self._incarnation = 0
        self._leaders: dict[int, Leader] = {}
        self._running = False
        self._ticks = 0
        timeouts_interval_ms = int_setting(parts.settings, "transaction.abort.timed.out.transaction.cleanup.interval.ms")
        self._tick_ms = max(TICK_MS_MIN, min(timeouts_interval_ms, TICK_MS_MAX))
        self._first_new_id = 0  # lower producer ids were reserved before this process began to serve
        self._opening: Leader | None = None
        self.receiver = receiver
        self.gate = CommitGate(self._clock)
        self.coordinators: Coordinators[TransactionMachine] = Coordinators(
            TRANSACTIONS_TOPIC, self._make, self._attach, parts.sender.image, self._clock, parts.wall_time_ms
        )
        self.verifier = Verifier(self._clock, self.coordinator_of, parts.sender.send, self._verifies_producer, parts.sender.image)

    def observe(self, partition: int) -> Shard:
        """Return the observer of a replica that is being opened."""
        return self.coordinators.observe(partition)

    def _make(self) -> TransactionMachine:
        self._opening = Leader(self._clock, self._parts.wall_time_ms, self._marker_sender)
        self._opening.machine.has_room = self.coordinators.has_room
        self._opening.machine.outage = lambda: self._parts.sender.image().outage
        return self._opening.machine

    def _attach(self, machine: TransactionMachine, shard: Shard) -> None:
        machine.attach(shard)
        if self._opening is not None:
            self._leaders[shard.index] = self._opening

    def _marker_sender(self) -> MarkerSender:
        if self._sender is None:
            self._sender = MarkerSender(self._parts.sender, self._incarnation)
        return self._sender

    def set_incarnation(self, incarnation: int) -> None:
        """Set the node's incarnation, before any replica is opened."""
        self._incarnation = incarnation

    def start(self) -> None:
        self._running = True
        self._first_new_id = self._parts.sender.image().next_producer_id
        self._clock.call_later(self._tick_ms, self._tick)

    def stop(self) -> None:
        self._running = False

    def _tick(self) -> None:
        if not self._running:
            return
        self._clock.call_later(self._tick_ms, self._tick)  # first, so that an error below does not stop the timer
        self._ticks += 1
        expiration_ms = int_setting(self._parts.settings, "transactional.id.expiration.ms")
        leaders = self._leading_here()
        ages = self._parts.ages() if self._parts.ages is not None else Ages(self._parts.wall_time_ms())
        run_steps(self._abort_all(leaders, ages), self._clock.call_soon)
        expiry_interval_ms = int_setting(self._parts.settings, "transaction.remove.expired.transaction.cleanup.interval.ms")
        if self._is_due(min(expiry_interval_ms, EXPIRY_INTERVAL_MS_MAX)):
            for leader in leaders:
                leader.expire(ages, expiration_ms)
        if self._is_due(ROOM_INTERVAL_MS):
            run_steps(self._make_room(leaders, ages), self._clock.call_soon)

    def _is_due(self, interval_ms: int) -> bool:
        """Return whether work with this interval belongs to the current tick."""
        return self._ticks % max(1, interval_ms // self._tick_ms) == 0

    def _make_room(self, leaders: list[Leader], ages: Ages) -> Steps[None]:
        memory_bytes_max = self.coordinators.share_bytes() if leaders else 0
        for leader in leaders:
            if leader.make_room(memory_bytes_max, ages):
                yield TURN

    def _abort_all(self, leaders: list[Leader], ages: Ages) -> Steps[None]:
        for transaction in (one for leader in leaders for one in leader.take_timed_out(ages)):
            self._abort_timed_out(transaction.transactional_id, (transaction.producer_id, transaction.epoch))
            yield max(CHANGE, len(transaction.partitions) // 2)

    def _abort_timed_out(self, transactional_id: str, producer: Producer) -> None:
        now_ms = self._parts.wall_time_ms()
        self._run(transactional_id, lambda m, new_id: m.abort_timed_out(transactional_id, producer, new_id, now_ms), lambda answer: None)

    def _leading_here(self) -> list[Leader]:
        return [leader for leader in self._leaders.values() if leader.machine.shard.leading]

    def _verifies(self) -> bool:
        return self._parts.settings.get("transaction.partition.verification.enable") is not False

    def _verifies_producer(self, producer_id: int) -> bool:
        """Producers from before an outage are always verified, because nothing else stops the writes of a survivor."""
        return self._verifies() or producer_id < self._parts.sender.image().outage.number

    def coordinator_of(self, transactional_id: str) -> int:
        """Return the broker id of the coordinator, -1 if unknown."""
        partition = self.coordinators.partition_of(transactional_id)
        image = self._parts.sender.image().partition(TRANSACTIONS_TOPIC, partition) if partition is not None else None
        return self._parts.sender.leaders.leader_of(image.group_id)[0] if image is not None else -1

    def _run(
        self,
        transactional_id: str,
        run: Run,
        done: Callable[[Answer], None],
        new_producer_id: int = NO_PRODUCER_ID,
        may_wait: bool = True,
        request_bytes: int = 0,
    ) -> None:
        """Run an operation of a coordinator on this node. Errors are returned in the answer.

        Without records, no commit proves that this node still coordinates. The answer then waits for a majority to confirm it.
        """
        try:
            machine = self.coordinators.machine(transactional_id)
        except KafkaError as error:
            done(Answer(error.code))
            return

        has_records = False

        def operation() -> Outcome[Answer]:
            nonlocal has_records
            outcome = run(machine, new_producer_id)
            has_records = bool(outcome.records)
            return outcome

        def respond(answer: Answer) -> None:
            if has_records or answer.error in _RETRIED:
                done(answer)
            else:
                machine.shard.confirm(lambda is_confirmed: done(answer if is_confirmed else Answer(ErrorCode.NOT_COORDINATOR)))

        def finish(answer: Answer) -> None:
            known = machine.transactions.get(transactional_id)
            if answer.error == ErrorCode.CONCURRENT_TRANSACTIONS and may_wait and known is not None and known.state in DECIDED:
                again = partial(self._run, transactional_id, run, done, new_producer_id, False, request_bytes=request_bytes)
                self._leader_of(machine).when_idle(transactional_id, MARKERS_WAIT_MS, again)
            else:
                respond(answer)

        def failed(error: KafkaError) -> None:
            if isinstance(error, ProducerIdNeededError) and new_producer_id == NO_PRODUCER_ID:
                self._parts.allocate(allocated)
            else:
                respond(Answer(error.code))

        def allocated(producer_id: int | None) -> None:
            if producer_id is None:
                done(Answer(ErrorCode.COORDINATOR_NOT_AVAILABLE))
            else:
                self._run(transactional_id, run, done, producer_id, may_wait, request_bytes=request_bytes)

        machine.shard.submit(transactional_id, operation, finish, failed, request_bytes=request_bytes)

    def _leader_of(self, machine: TransactionMachine) -> Leader:
        return self._leaders[machine.shard.index]

    def init_producer(
        self, transactional_id: str, timeout_ms: int, expected: Producer | None, done: Callable[[Answer], None], can_recover: bool = False
    ) -> None:
        """InitProducerId with a transactional id. `expected` = the client's current (producer id, epoch), or None.

        `can_recover`: see `Transaction`.
        """
        if not 0 < timeout_ms <= int_setting(self._parts.settings, "transaction.max.timeout.ms"):
            done(Answer(ErrorCode.INVALID_TRANSACTION_TIMEOUT))
            return
        now_ms = self._parts.wall_time_ms()

        # Without verification, only a higher epoch of the same producer id fences an old instance on the partitions.
        first_new_id = self._first_new_id if self._verifies() else 0

        def run(machine: TransactionMachine, new_id: int) -> Outcome[Answer]:
            return machine.init_producer(transactional_id, timeout_ms, expected, new_id, now_ms, first_new_id, can_recover)

        self._run(transactional_id, run, done)

    def add_partitions(
        self,
        transactional_id: str,
        producer: Producer,
        partitions: Collection[TopicPartition],
        done: Callable[[Answer], None],
        request_bytes: int = 0,
    ) -> None:
        """AddPartitionsToTxn and AddOffsetsToTxn, for clients with transaction.version below 2."""
        now_ms = self._parts.wall_time_ms()
        self._run(
            transactional_id, lambda m, _: m.add_partitions(transactional_id, producer, partitions, 0, now_ms), done, request_bytes=request_bytes
        )

    def verify(
        self,
        transactional_id: str,
        producer: Producer,
        partitions: Collection[TopicPartition],
        done: Callable[[dict[TopicPartition, ErrorCode]], None],
        request_bytes: int = 0,
    ) -> None:
        """AddPartitionsToTxn with verify_only. `done` gets an error code per partition."""
        found: dict[TopicPartition, ErrorCode] = {}
        now_ms = self._parts.wall_time_ms()

        def run(machine: TransactionMachine, _: int) -> Outcome[Answer]:
            found.update({partition: machine.verify(transactional_id, producer, partition, now_ms) for partition in partitions})
            return Outcome(Answer())

        def finish(answer: Answer) -> None:
            done(dict.fromkeys(partitions, answer.error) if answer.error else found)

        self._run(transactional_id, run, finish, request_bytes=request_bytes)

    def end(
        self, transactional_id: str, producer: Producer, commit: bool, client_version: int, done: Callable[[Answer], None], request_bytes: int = 0
    ) -> None:
        """EndTxn. `client_version` 2 bumps the epoch."""
        now_ms = self._parts.wall_time_ms()

        def run(machine: TransactionMachine, new_id: int) -> Outcome[Answer]:
            return machine.end(transactional_id, producer, commit, client_version, new_id, now_ms)

        def left(answer: Answer) -> None:
            self.gate.leave()
            done(answer)

        if commit:
            self.gate.enter(partial(self._run, transactional_id, run, left, request_bytes=request_bytes))
        else:
            self._run(transactional_id, run, done, request_bytes=request_bytes)

    def commit_standings(self) -> dict[int, tuple[int, int, tuple[int, ...]]]:
        """For each partition that this node leads: its term, its count of commits, and the producers whose commits lack markers."""
        return {one.machine.shard.index: (one.machine.term, one.machine.commits, one.committing()) for one in self._leading_here()}

    def unfinished(self) -> list[Transaction]:
        """Return the transactions that this node coordinates, and that are open or lack markers."""
        return [transaction for leader in self._leading_here() for transaction in leader.unfinished()]

    def serve(self, method: str, sender: int, payload: bytes, reply: Callable[[bytes], None]) -> None:
        """Serve a request of `broker.coordinator.transactions.wire` from another node or this one. Calls `reply` once."""
        if method == METHOD_MARKERS:
            self.receiver.receive(sender, payload, reply)
        else:
            self.serve_questions(payload, reply)

    def serve_questions(self, payload: bytes, reply: Callable[[bytes], None]) -> None:
        """Serve `txn.verify`."""
        try:
            questions = decode_questions(payload)
        except msgspec.MsgspecError:
            reply(encode_errors([]))
            return
        errors = [0] * len(questions)
        waiting = 1 + len(questions)

        def settled(place: int, error: ErrorCode) -> None:
            nonlocal waiting
            if place >= 0:
                errors[place] = error
            waiting -= 1
            if not waiting:
                reply(encode_errors(errors))

        for place, question in enumerate(questions):
            self._question(question, partial(settled, place))
        settled(-1, ErrorCode.NONE)

    def _question(self, question: TransactionQuestion, done: Callable[[ErrorCode], None]) -> None:
        name, producer_id, epoch, topic, partition, add, topic_id = question
        producer, where = (producer_id, epoch), (topic, partition)
        now_ms = self._parts.wall_time_ms()

        def run(machine: TransactionMachine, _: int) -> Outcome[Answer]:
            outcome = judge(machine)
            if topic_id and not outcome.response.error:
                self._leader_of(machine).note_verified(name, where, topic_id)
            return outcome

        def judge(machine: TransactionMachine) -> Outcome[Answer]:
            if add:
                return machine.add_partitions(name, producer, (where,), VERSION_EPOCH_BUMP, now_ms)
            return Outcome(Answer(machine.verify(name, producer, where, now_ms)))

        self._run(name, run, lambda answer: done(answer.error), may_wait=add)

    def describe(self, transactional_id: str) -> Transaction:
        """Raises KafkaError: an error of the coordinator, or TRANSACTIONAL_ID_NOT_FOUND."""
        found = self.coordinators.machine(transactional_id).transactions.get(transactional_id)
        if found is None:
            raise KafkaError(ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)
        return found

    def list_transactions(self) -> list[Transaction]:
        """Return all transactions that this node coordinates. Raises KafkaError(COORDINATOR_LOAD_IN_PROGRESS) while one of its coordinators is not
        ready."""
        found: list[Transaction] = []
        for machine in self.coordinators.leading():
            if machine.shard.refusal() is not ErrorCode.NONE:
                raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
            found.extend(machine.transactions.values())
        return found
