"""A transactional producer that behaves like those of Kafka's clients, and a bank that moves money with it.

`Producer` retries requests and returns their results. `Teller` is one producer of the bank. `Bank` replaces tellers while their
predecessors still run. With `bumps`, a producer follows KIP-890 (transaction.version 2), otherwise the older protocol.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from broker.coordinator.runtime.internal_topics import TRANSACTIONS_TOPIC
from broker.coordinator.transactions.machine import Answer
from broker.partition.api import AppendResult
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.simulation.checkers import Fate, History, Place, pack
from tests.simulation.clients import RETRY_US, Ask, Client, Rest, Steps

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.coordinating import Coordinating
    from tests.simulation.node import SimNode

TRANSACTION_TIMEOUT_MS = 1_500
ATTEMPTS = 40
PRODUCE_ATTEMPTS = (1, 3, 40)
WALL_MS = 1_700_000_000_000

WAIT = frozenset(
    {
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.REQUEST_TIMED_OUT,
    }
)
"""Errors after which a request is repeated."""


class Outcome(NamedTuple):
    """`sure`: the request had no effect, or without an error its full effect. After an attempt without a response, an error proves nothing."""

    error: ErrorCode
    sure: bool


class Producer:
    """`id` = (producer id, epoch); `sequences` of the present epoch."""

    def __init__(self, client: Client, transactional_id: str, bumps: bool) -> None:
        self.client = client
        self.cluster = client.cluster
        self.workload: Coordinating = client.cluster.workload  # type: ignore[assignment]
        self.transactional_id = transactional_id
        self.bumps = bumps
        self.id = (-1, -1)
        self.sequences: dict[Place, int] = {}

    def _renew(self, producer: tuple[int, int]) -> None:
        if producer != self.id:
            self.id = producer
            self.sequences = {}

    # The coordinator

    def _coordinate(
        self, request: Callable[[Any, Callable[[Answer], None]], None], late: int = 1, promise: bool = False
    ) -> Steps[tuple[Answer, bool]]:
        """Repeat a request to the coordinator until the response is final. Also returns whether the result of every attempt is known."""
        sure = True
        group = self.workload.group_of(TRANSACTIONS_TOPIC, self.transactional_id)
        for _ in range(ATTEMPTS):
            target = self.cluster.believed_leader(group)
            answer: Answer | None = yield Ask(target, lambda node, done: request(node.hosted.transactions, done), 0, late, promise)
            if answer is not None and answer.error not in WAIT:
                return answer, sure
            sure = False
            yield Rest(RETRY_US)
        return Answer(ErrorCode.REQUEST_TIMED_OUT), False

    def init(self, keep: bool = False) -> Steps[ErrorCode]:
        """Send InitProducerId. `keep`: continue with the same producer id in a new epoch (KIP-360)."""
        name, expected = self.transactional_id, self.id if keep else None
        answer, _ = yield from self._coordinate(lambda service, done: service.init_producer(name, TRANSACTION_TIMEOUT_MS, expected, done), late=0)
        if not answer.error:
            self._renew((answer.producer_id, answer.epoch))
            self.workload.fencing.given(name, self.id)
            self.cluster.counts["producer_initialised"] += 1
        return answer.error

    def _fenced(self) -> Callable[[str], None]:
        """Call this before a request. Returns the function to call when the request was accepted."""
        fencing, name, producer = self.workload.fencing, self.transactional_id, self.id
        over = fencing.is_over(name, producer)
        return lambda what: fencing.accepted(name, producer, what) if over else None

    def add(self, place: Place) -> Steps[ErrorCode]:
        """Send AddPartitionsToTxn."""
        producer, accepted = self.id, self._fenced()
        answer, _ = yield from self._coordinate(lambda service, done: service.add_partitions(self.transactional_id, producer, [place], done))
        if not answer.error:
            accepted(f"AddPartitionsToTxn {place}")
        return answer.error

    def end(self, commit: bool) -> Steps[Outcome]:
        """Send EndTxn. Without KIP-890's new epoch, a late EndTxn would end the producer's next transaction."""
        producer, accepted, version = self.id, self._fenced(), 2 if self.bumps else 0
        name, late = self.transactional_id, 1 if self.bumps else 0
        answer, sure = yield from self._coordinate(lambda service, done: service.end(name, producer, commit, version, done), late, commit)
        if not answer.error:
            if commit:
                accepted("EndTxn")
            if self.bumps:
                self._renew((answer.producer_id, answer.epoch))
        return Outcome(answer.error, sure)

    # Partitions

    def produce(self, place: Place, values: Sequence[bytes], hasty: bool = False) -> Steps[ErrorCode]:
        """Send one batch, with a few retries. A request may arrive after the last timeout. `hasty`: give up at once; the request arrives later."""
        if not self.bumps:
            error = yield from self.add(place)
            if error:
                return error
        accepted = self._fenced()
        cluster, group = self.cluster, self.workload.groups[place]
        sequence = self.sequences.get(place, 0)
        now = WALL_MS + cluster.scheduler.now_us // 1000
        batch = bytes(build_batch([Record(0, now, None, value) for value in values], producer=(*self.id, sequence), attributes=TRANSACTIONAL_BIT))

        def append(node: SimNode, done: Callable[[AppendResult], None]) -> None:
            if node.accepts_producers():
                node.partitions[group].append_transactional(memoryview(bytearray(batch)), -1, self.transactional_id, self.bumps, done)

        if hasty:
            self.client.cast(cluster.believed_leader(group), append, lambda result: None, self.client.random.randrange(1_000, 150_000))
            cluster.counts["batch_given_up"] += 1
            return ErrorCode.REQUEST_TIMED_OUT
        for _ in range(self.client.random.choice(PRODUCE_ATTEMPTS) if self.workload.client_loss else ATTEMPTS):
            result: AppendResult | None = yield Ask(cluster.believed_leader(group), append, late=2)
            if result is not None and result.error not in WAIT:
                if not result.error:
                    accepted(f"batch on {place}")
                    self.sequences[place] = sequence + len(values)
                    self.workload.offsets.acknowledge(place, result.base_offset, values)
                return result.error
            yield Rest(RETRY_US)
        cluster.counts["batch_given_up"] += 1
        return ErrorCode.REQUEST_TIMED_OUT

    def abort(self) -> Steps[ErrorCode]:
        """Recover from an abortable error like a client: abort, and without KIP-890 request a new epoch if the result of a batch is unknown."""
        outcome = yield from self.end(False)
        if outcome.error:
            return outcome.error
        if not self.bumps:
            return (yield from self.init(keep=True))
        return ErrorCode.NONE

    def commit(self, history: History) -> Steps[ErrorCode]:
        """Commit, and record what is known about the result."""
        history.fate = Fate.UNKNOWN
        outcome = yield from self.end(True)
        if not outcome.error:
            history.fate = Fate.COMMITTED
            self.cluster.counts["transaction_committed"] += 1
        elif outcome.sure:
            history.fate = Fate.ABORTED
            self.cluster.counts["commit_refused"] += 1
        else:
            self.cluster.counts["commit_unknown"] += 1
        return outcome.error


class Teller(Client):
    """One producer of the bank. It makes one transfer after the other until it is paused, or fenced by a newer one."""

    def __init__(self, bank: Bank, number: int) -> None:
        super().__init__(bank.cluster, f"{bank.transactional_id}.{number}")
        self.bank = bank
        self.producer = Producer(self, bank.transactional_id, bank.bumps)
        self.transfers = 0
        self.wanted: int | None = None  # committed transfers until it pauses
        self.idle = False

    def work(self) -> Steps[None]:
        random, bank = self.random, self.bank
        fresh = False
        while True:
            if not fresh:
                error = yield from self.producer.init()
                fresh = not error
                if not fresh:
                    yield Rest(random.randrange(1_000, 100_000))
                    continue
            if self.wanted is not None and self.wanted <= 0:
                self.idle = True
                return
            error = yield from self._transfer()
            if error:
                fresh = False
                if bank.newest is not self:
                    self.cluster.counts["zombie_fenced"] += error in (ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH)
                    return
            yield Rest(random.randrange(1_000, 60_000))

    def _transfer(self) -> Steps[ErrorCode]:
        """NONE: the producer can continue."""
        random, producer, workload = self.random, self.producer, self.bank.workload
        self.transfers += 1
        history = workload.read_committed.begin(f"{self.name}.{self.transfers}")
        places = random.sample(workload.accounts, len(workload.accounts))
        if random.random() < 0.2:
            places.append(random.choice(workload.accounts))
        amount = random.randrange(1, 1000)
        amounts = [amount] + [0] * (len(places) - 2) + [-amount]
        for part, moved in enumerate(amounts):
            history.parts[part] = b"%d" % moved
        for part, place in enumerate(places):
            if random.random() < 0.08 and self.bank.client_faults:
                yield Rest(random.randrange(100_000, 2_500_000))  # sometimes longer than the transaction timeout
            hasty = self.bank.client_faults and random.random() < 0.04
            error = yield from producer.produce(place, [pack(history.name, part, history.parts[part])], hasty)
            if error:
                self.cluster.counts[f"transfer_{error.name}"] += 1
                history.fate = Fate.ABORTED
                return (yield from producer.abort())
        if random.random() < 0.25 and self.wanted is None:
            history.fate = Fate.ABORTED
            self.cluster.counts["transaction_aborted"] += 1
            return (yield from producer.abort())
        error = yield from producer.commit(history)
        if not error and self.wanted is not None:
            self.wanted -= 1
        if not error and producer.bumps and random.random() < 0.2:
            return (yield from self._abort_at_once())
        return error

    def _abort_at_once(self) -> Steps[ErrorCode]:
        """Abort directly after a commit, while its markers are being written. This fences the producer only if there is a newer one."""
        bank, before = self.bank, self.producer.id
        alone = not any(teller.running for teller in bank.tellers if teller is not self)
        error = yield from self.producer.abort()
        if error in (ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH) and alone and bank.newest is self:
            bank.workload.fencing.refused(bank.transactional_id, before, error)
        self.cluster.counts["aborted_at_once"] += alone and not error
        return error


class Bank:
    """One transactional id. `newest` runs until the end. Its predecessors are killed, or continue as zombies until they are fenced."""

    def __init__(self, cluster: Cluster, workload: Coordinating, number: int) -> None:
        self.cluster = cluster
        self.workload = workload
        self.transactional_id = f"bank-{number}"
        self.bumps = number % 2 == 0
        self.tellers: list[Teller] = []
        self.client_faults = True

    @property
    def newest(self) -> Teller:
        return self.tellers[-1]

    def start(self) -> None:
        self._hire()
        self.cluster.scheduler.at(self.cluster.random.randrange(300_000, 2_000_000), self._replace)

    def _hire(self) -> None:
        teller = Teller(self, len(self.tellers))
        self.tellers.append(teller)
        teller.begin(teller.work(), self.cluster.random.randrange(100, 300_000))

    def _replace(self) -> None:
        if not self.client_faults:
            return
        random = self.cluster.random
        if random.random() < 0.5:
            self.newest.kill()
            self.cluster.counts["producer_killed"] += 1
        else:
            self.cluster.counts["zombies"] += 1
        self._hire()
        self.cluster.scheduler.at(random.randrange(300_000, 2_000_000), self._replace)

    def finish(self) -> None:
        self.client_faults = False
        for teller in self.tellers:  # a producer that got its epoch too late is no zombie
            teller.wanted = 1

    def waiting(self) -> str:
        busy = [teller.name for teller in self.tellers if teller.running]
        return f"tellers {busy}" if busy else ""
