"""Transactions of producers that outlive an outage of all nodes, in both protocols (docs/adr/0157)."""

from random import Random

import pytest

from broker.coordinator.runtime.machine import Applied
from broker.coordinator.transactions.machine import TransactionMachine
from broker.coordinator.transactions.state import DECIDED, TransactionState
from broker.coordinator.transactions.survivors import MUST_ABORT
from broker.metadata.records import OutageNoted
from chronik._kafka.errors import ErrorCode
from tests.support.examples import examples

TX = "tx"
TIMEOUT_MS = 5_000
PROTOCOLS = pytest.mark.parametrize("version", [0, 2])


class Coordinator:
    """A machine whose records are applied at once. `committed`: the partitions of each transaction that it has decided to commit."""

    def __init__(self):
        self.now_ms = self.next_id = 1_000
        self.outage = OutageNoted()
        self.committed = []
        self.start(b"")

    def start(self, disk):
        self.machine = TransactionMachine()
        self.machine.outage = lambda: self.outage
        self.machine.restore(disk)
        self.machine.lead(1)

    def come_back(self, disk, is_loss):
        self.next_id += 1
        self.outage = OutageNoted(self.next_id, self.next_id if is_loss else self.outage.loss_number)
        self.start(disk)

    def new_id(self):
        self.next_id += 1
        return self.next_id

    def apply(self, outcome):
        for write in outcome.records:
            self.machine.replay(Applied(0, self.now_ms, write.key, write.value, (), -1, -1))
            if self.machine.transactions[TX].state is TransactionState.PREPARE_COMMIT:
                self.committed.append(self.machine.transactions[TX].partitions)
        return outcome.response

    def complete(self):
        known = self.machine.transactions.get(TX)
        if known is not None and known.state in DECIDED:
            self.machine.markers_committed(TX, self.now_ms)
            self.apply(self.machine.complete(TX))

    def ask(self, run):
        """Repeat a request while the previous transaction is being completed."""
        for _ in range(3):
            answer = self.apply(run(self.machine))
            if answer.error != ErrorCode.CONCURRENT_TRANSACTIONS:
                break
            self.complete()
        return answer

    def time_out(self):
        self.now_ms += TIMEOUT_MS
        if (known := self.machine.transactions.get(TX)) is not None:
            self.apply(self.machine.abort_timed_out(TX, (known.producer_id, known.epoch), self.new_id(), self.now_ms))


class Client:
    """A producer. Each method returns the error."""

    def __init__(self, coordinator, version, can_recover=True):
        self.coordinator = coordinator
        self.version = version
        self.producer = None
        assert not self.initialize(can_recover)

    def initialize(self, can_recover=True):
        host = self.coordinator
        return self._adopt(host.ask(lambda m: m.init_producer(TX, TIMEOUT_MS, self.producer, host.new_id(), host.now_ms, 0, can_recover)))

    def write(self, topic):
        host, partition = self.coordinator, (topic, 0)
        error = host.ask(lambda m: m.add_partitions(TX, self.producer, [partition], self.version, host.now_ms)).error
        return error or host.machine.verify(TX, self.producer, partition, host.now_ms)

    def end(self, commit):
        host = self.coordinator
        return self._adopt(host.ask(lambda m: m.end(TX, self.producer, commit, self.version, host.new_id(), host.now_ms)))

    def transact(self, topic="t"):
        return self.write(topic) or self.end(True)

    def _adopt(self, answer):
        if not answer.error:
            self.producer = (answer.producer_id, answer.epoch)
        return answer.error


@PROTOCOLS
@pytest.mark.parametrize("seed", range(examples(50)))
def test_a_transaction_commits_whole_or_its_producer_aborts_and_goes_on(version, seed):
    random, host = Random(seed), Coordinator()
    disks = [host.machine.capture()]
    client = Client(host, version)
    written, may_fail = set(), False
    for number in range(200):
        step = random.choice(["write"] * 4 + ["commit"] * 3 + ["abort", "archive", "restart", "boot", "go back"])
        error = ErrorCode.NONE
        if step == "write":
            written.add((f"t{number}", 0))
            error = client.write(f"t{number}")
        elif step == "commit" and written:
            host.committed.clear()
            error = client.end(True)
            assert host.committed == ([] if error else [written])
        elif step == "archive":
            host.complete()
            disks.append(host.machine.capture())
        elif step == "restart":
            host.start(host.machine.capture())
        elif step in ("boot", "go back"):
            host.come_back(host.machine.capture() if step == "boot" else random.choice(disks), is_loss=step == "go back")
            may_fail = True
            if step == "go back" and random.random() < 0.5:
                host.time_out()
        if error:
            is_outcome_open = error == ErrorCode.INVALID_TXN_STATE and host.machine.transactions[TX].is_inherited
            assert may_fail and (error == MUST_ABORT or is_outcome_open)
        if error or (step == "abort" and written):
            assert not client.end(False)
            assert random.random() < 0.5 or not client.initialize()
        if written and (error or step in ("commit", "abort")):
            written, may_fail = set(), False


@PROTOCOLS
def test_without_evidence_of_a_loss_an_open_transaction_goes_on_until_its_timeout(version):
    host = Coordinator()
    client = Client(host, version)
    client.write("debits")
    host.come_back(host.machine.capture(), is_loss=False)
    assert not client.transact("credits")
    assert not client.write("debits")
    host.come_back(host.machine.capture(), is_loss=False)
    host.now_ms += TIMEOUT_MS
    assert client.end(True) == MUST_ABORT


@pytest.mark.parametrize(("can_recover", "is_loss", "error"), [(True, False, MUST_ABORT), (False, False, ErrorCode.NONE), (False, True, MUST_ABORT)])
def test_a_client_that_cannot_recover_is_refused_only_after_a_loss(can_recover, is_loss, error):
    host = Coordinator()
    client = Client(host, 0, can_recover)
    host.come_back(host.machine.capture(), is_loss)
    assert client.write("t") == error


@pytest.mark.parametrize(
    ("version", "is_loss", "error"), [(0, False, ErrorCode.NONE), (2, True, ErrorCode.NONE), (0, True, ErrorCode.INVALID_TXN_STATE)]
)
def test_the_retry_of_a_commit_that_was_decided_is_never_told_to_abort(version, is_loss, error):
    host = Coordinator()
    client = Client(host, version)
    before = client.producer
    client.transact()
    client.producer = before  # the response is lost
    host.come_back(host.machine.capture(), is_loss)
    assert client.end(True) == error


@PROTOCOLS
def test_a_survivor_never_gets_the_epoch_of_a_forgotten_instance(version):
    host = Coordinator()
    older = Client(host, version)
    disk = host.machine.capture()
    forgotten = Client(host, version)
    forgotten.write("debits")
    host.come_back(disk, is_loss=True)
    assert not older.end(False) and not older.initialize()
    assert forgotten.transact("credits") == ErrorCode.PRODUCER_FENCED


@PROTOCOLS
def test_an_instance_that_was_fenced_stays_fenced(version):
    host = Coordinator()
    zombie = Client(host, version)
    Client(host, version)
    host.come_back(host.machine.capture(), is_loss=True)
    assert zombie.write("t") == zombie.end(False) == zombie.initialize() == ErrorCode.PRODUCER_FENCED


@pytest.mark.parametrize("version, request_again", [(0, Client.initialize), (2, lambda client: client.end(False))])
def test_a_request_that_gave_a_survivor_a_new_id_can_be_repeated(version, request_again):
    host = Coordinator()
    client = Client(host, version)
    before = client.producer
    host.come_back(host.machine.capture(), is_loss=True)
    assert not request_again(client)
    renewed, client.producer = client.producer, before
    assert not request_again(client)
    assert client.producer == renewed != before
