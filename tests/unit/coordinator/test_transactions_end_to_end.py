"""Transaction coordinators and partitions together: atomic, durable, never stuck. Mutants prove that the checks detect broken rules."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest

from broker.coordinator.runtime.internal_topics import TRANSACTIONS_TOPIC
from broker.coordinator.runtime.machine import Outcome, Write
from broker.coordinator.runtime.shard import Shard
from broker.coordinator.transactions import machine as machine_module
from broker.coordinator.transactions.machine import Answer, TransactionMachine
from broker.coordinator.transactions.markers import MarkerReceiver
from broker.coordinator.transactions.records import encode_key, encode_value
from broker.coordinator.transactions.state import EPOCH_MAX, Transaction, TransactionState
from broker.io.ages import UNKNOWN, Ages
from broker.io.steps import CHANGE
from broker.metadata.image import MetadataImage, TaskImage, TrashedTopic
from broker.metadata.levels import RELEASE_0_9
from broker.metadata.records import Restoration
from broker.metadata.tasks import RESTORE
from broker.partition.verification import TransactionGate
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.support.examples import examples
from tests.unit.coordinator.transaction_world import DATA, IDS, PLACES, TX, Client, World
from wal.entry import group_id

SEEDS = 40


def run(seed: int, transfers: int = 12) -> tuple[World, Client]:
    """Run transfers under faults, heal the cluster, check the invariants."""
    world = World(seed, bumps=bool(seed & 1))
    client = Client(world)
    random = world.random

    def between() -> None:
        if random.random() < 0.08:
            world.fail_over(random.choice(PLACES))

    client.between = between
    client.init()
    for number in range(transfers):
        client.transfer(f"t{number}", commit=random.random() < 0.7, give_up=random.random() < 0.1)
    client.between = lambda: None
    world.heal()
    world.check()
    client.check()
    return world, client


@pytest.mark.parametrize("seed", range(examples(SEEDS)))
def test_transactions_are_atomic_under_faults(seed: int) -> None:
    _, client = run(seed)
    assert client.committed


@pytest.mark.parametrize("seed", range(examples(8)))
def test_without_faults_every_commit_succeeds(seed: int) -> None:
    world = World(seed, bumps=bool(seed & 1), loss=0)
    client = Client(world)
    client.init()
    for number in range(20):
        client.transfer(f"t{number}", commit=number % 4 != 3)
    world.heal()
    world.check()
    client.check()
    assert len(client.committed) == 15 and client.unknown == []


@pytest.mark.parametrize("bumps", [False, True])
def test_a_transaction_that_follows_at_once_shares_an_entry_with_the_completion_of_the_last(bumps):
    world = World(1, bumps=bumps, loss=0)
    client = Client(world)
    client.init()
    state = world.replicated[TRANSACTIONS_TOPIC, 0]
    log = state.groups[state.leader].log
    held = []
    receive = MarkerReceiver.receive
    with patch.object(MarkerReceiver, "receive", lambda *arguments: held.append(arguments)):
        client.transfer("first")
        world.clock.advance(10)
        decided_index = log.last_index
        answers = []
        world.services[state.leader].add_partitions(TX, client.producer, [(DATA, 0)], answers.append)
        world.clock.advance(10)
    assert held and not answers
    for arguments in held:
        receive(*arguments)
    world.clock.advance(100)
    assert answers == [Answer()]
    assert [entry.record_count for entry in log.all[decided_index:]] == [2]
    client.transfer("second")
    world.heal()
    world.check()
    client.check()
    assert client.committed == ["first", "second"]


def caught(seeds: int = SEEDS) -> bool:
    """Whether any seed detects the broken rule."""
    for seed in range(seeds):
        try:
            run(seed)
        except AssertionError:
            return True
    return False


@pytest.mark.interpreted("replaces a method of Shard")
def test_mutant_response_before_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = Shard._run

    def hasty(self: Shard, lock: Any, operation: Any) -> None:
        told: list[Any] = []

        def run_it() -> Any:
            outcome = operation.run()
            operation.done(outcome.response)
            told.append(outcome)
            return outcome

        honest(self, lock, operation._replace(run=run_it, done=lambda response: None, failed=lambda error: None if told else operation.failed(error)))

    monkeypatch.setattr(Shard, "_run", hasty)
    assert caught()


def test_mutant_no_marker_after_a_failover(monkeypatch: pytest.MonkeyPatch) -> None:
    def lead(self: TransactionMachine, term: int) -> None:
        self.term = term
        self._leading = True
        self._on_lead()

    monkeypatch.setattr(TransactionMachine, "lead", lead)
    assert caught()


@pytest.mark.slow
def test_mutant_late_markers_are_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without request numbers, a delayed marker ends the next transaction of a producer that keeps its epoch."""

    class Forgetful(dict[int, tuple[int, int]]):
        def get(self, key: int, default: Any = None) -> Any:
            return default

    honest = MarkerReceiver.__init__

    def forget(self: MarkerReceiver, clock: Any, find: Any) -> None:
        honest(self, clock, find)
        self._last = Forgetful()

    monkeypatch.setattr(MarkerReceiver, "__init__", forget)
    assert caught(200)


@pytest.mark.interpreted("replaces a method of TransactionGate")
def test_mutant_no_verification(monkeypatch: pytest.MonkeyPatch) -> None:
    """A write that arrives after the abort opens a transaction that never ends (KIP-890)."""
    monkeypatch.setattr(TransactionGate, "enter", lambda self, name, producer, add, then: then(ErrorCode.NONE, "", _Always(producer[0])))
    assert caught(200)


class _Always:
    def __init__(self, producer_id: int) -> None:
        self.producer_id = producer_id
        self.valid = True


def late_write(world: World) -> list[str]:
    """Deliver a batch of an aborted transaction during the next one. Returns the visible records."""
    client = Client(world)
    client.init()
    first = client.producer
    late = build_batch([Record(0, 1, b"k", b"late")], producer=(*first, 0), attributes=TRANSACTIONAL_BIT)
    client.produce(1, "first/1")
    client.end(commit=False)
    client.produce(1, "second/1")
    one = world.replicated[DATA, 0]
    one.replicas[one.leader].append_transactional(memoryview(late), -1, "tx", True, lambda result: None)
    world.clock.advance(500)
    client.end(commit=True)
    world.heal()
    world.check()
    return world.visible(0)


def test_epoch_bump_refuses_late_writes() -> None:
    assert late_write(World(1, bumps=True, loss=0)) == []


def test_mutant_no_epoch_bump(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_module, "VERSION_EPOCH_BUMP", 99)
    try:
        visible = late_write(World(1, bumps=True, loss=0))
    except AssertionError:
        return  # a transaction that never ends also counts as detected
    assert visible == ["late"], "without the epoch bump the late write is visible"


@pytest.mark.slow
def test_commit_survives_failover_at_every_step() -> None:
    """Fail over after every 5 ms of a commit, with and without the uncommitted entries."""
    for moment in range(0, 60, 5):
        for place in PLACES:
            world = World(moment * 7 + PLACES.index(place), bumps=bool(moment & 1), loss=0)
            client = Client(world)
            client.init()
            client.transfer("a")
            fired = [False]

            def once(world: World = world, place: Any = place, moment: int = moment, fired: list[bool] = fired) -> None:
                if not fired[0]:
                    fired[0] = True
                    world.clock.call_later(moment, lambda: world.fail_over(place))

            client.between = once
            client.transfer("b")
            client.transfer("c", commit=False)
            world.heal()
            world.check()
            client.check()
            assert "a" in client.committed


def test_transaction_of_a_silent_producer_times_out() -> None:
    world = World(3, bumps=True, loss=0)
    client = Client(world)
    client.init()
    client.produce(0, "open/0")
    world.clock.advance(30_000)
    one = world.replicated[DATA, 0]
    assert one.replicas[one.leader].last_stable_offset == 0
    world.fail_over((TRANSACTIONS_TOPIC, 0))
    world.clock.advance(63_000)
    world.check()
    assert world.visible(0) == []
    assert client.produce(0, "late/0") in (ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED)


def open_transaction(world: World) -> tuple[Client, Callable[[], bool]]:
    """A transaction with a timeout of 60 s, and a function that says whether it is still open."""
    client = Client(world)
    client.init()
    client.add(0)
    client.produce(0, "open/0")
    one = world.replicated[DATA, 0]
    return client, lambda: one.replicas[one.leader].last_stable_offset == 0


def test_no_change_of_coordinator_extends_a_timeout() -> None:
    world = World(3, bumps=True, loss=0)
    _, is_open = open_transaction(world)
    began_ms = world.clock.now_ms()
    while is_open():
        assert world.clock.now_ms() - began_ms < 70_000
        world.fail_over((TRANSACTIONS_TOPIC, 0))
        world.clock.advance(4_000)
    assert world.clock.now_ms() - began_ms >= 60_000


@pytest.mark.parametrize(("passed_ms", "moves"), [(UNKNOWN, True), (1 << 50, False)], ids=["no majority of clocks", "all clocks jump"])
def test_the_own_clock_of_a_coordinator_counts_without_a_usable_wall_clock(passed_ms: int, moves: bool) -> None:
    world = World(3, bumps=True, loss=0)
    _, is_open = open_transaction(world)
    for service in world.services.values():
        service._parts = service._parts._replace(ages=lambda: Ages(passed_ms))
    if moves:
        world.fail_over((TRANSACTIONS_TOPIC, 0))
    world.clock.advance(55_000)
    assert is_open()
    world.clock.advance(10_000)
    assert not is_open()


@pytest.mark.parametrize("bumps", [False, True])
def test_a_commit_after_the_timeout_is_fenced(bumps: bool) -> None:
    world = World(3, bumps=bumps, loss=0)
    client, _ = open_transaction(world)
    world.clock.advance(65_000)
    answers: list[Answer] = []
    world.services[world.replicated[TRANSACTIONS_TOPIC, 0].leader].end(TX, client.producer, True, 2 * bumps, answers.append)
    world.clock.advance(100)
    assert answers == [Answer(ErrorCode.PRODUCER_FENCED)]


@pytest.mark.parametrize("verifies", [True, False])
def test_an_instance_from_before_a_restart_is_fenced_on_its_partitions(verifies: bool) -> None:
    world = World(3, bumps=False, loss=0)
    zombie, _ = open_transaction(world)
    zombie.end(commit=True)
    for service in world.services.values():
        service._first_new_id = zombie.producer[0] + 1
        service._parts = service._parts._replace(settings={**service._parts.settings, "transaction.partition.verification.enable": verifies})
    successor, _ = open_transaction(world)
    assert (successor.producer[0] != zombie.producer[0]) == verifies
    assert zombie.produce(0, "late/0") is ErrorCode.INVALID_PRODUCER_EPOCH


def test_markers_are_skipped_only_if_the_controller_confirms_the_deletion() -> None:
    world = World(5, bumps=True, loss=0)
    client = Client(world)
    client.init()
    client.produce(0, "a/0")
    client.produce(1, "a/1")
    image = world.image
    world.image = MetadataImage(version=2, topics={TRANSACTIONS_TOPIC: image.topics[TRANSACTIONS_TOPIC]})
    client.end(commit=True)
    world.clock.advance(5_000)
    one = world.replicated[TRANSACTIONS_TOPIC, 0]
    (machine,) = world.services[one.leader].coordinators.leading()
    assert machine.transactions["tx"].state is TransactionState.PREPARE_COMMIT, "the metadata image may be old"
    world.exists = False
    world.clock.advance(5_000)
    assert machine.transactions["tx"].state is TransactionState.COMPLETE_COMMIT


@pytest.mark.parametrize("seed", range(examples(4)))
def test_a_job_that_takes_ever_new_ids_displaces_only_its_own_oldest(seed: int) -> None:
    """Ten times the ids that fit. An idle application keeps its id, and so does an open transaction of the job."""
    world = World(seed, bumps=True, loss=0)
    client = Client(world)
    client.init()
    one = world.replicated[TRANSACTIONS_TOPIC, 0]
    for service in world.services.values():
        service.coordinators.stored_bytes_max = 60_000
    answers: list[Answer] = []
    world.services[one.leader].init_producer("job-0-open", 900_000, None, answers.append)
    world.services[one.leader].init_producer("job-0-0", 900_000, None, answers.append)
    world.clock.advance(100)
    producer = (answers[1].producer_id, answers[1].epoch)
    world.services[one.leader].add_partitions("job-0-0", producer, [(DATA, 0)], answers.append)
    for checkpoint in range(1, 400):
        if world.random.random() < 0.02:
            world.fail_over((TRANSACTIONS_TOPIC, 0))
        name = f"job-0-{checkpoint}"
        assert client.ask(lambda service, done, name=name: service.init_producer(name, 60_000, None, done)).error is ErrorCode.NONE
        world.clock.advance(2_000)
    (machine,) = world.services[one.leader].coordinators.leading()
    assert machine.memory_bytes < 45_000
    assert machine.transactions["job-0-0"].state is TransactionState.ONGOING
    kept = sorted(int(name.rpartition("-")[2]) for name in machine.transactions.keys() - {"tx", "job-0-open", "job-0-0"})
    assert kept == list(range(400 - len(kept), 400))
    assert len(kept) > 20
    client.transfer("a")
    assert client.committed


@pytest.mark.parametrize("commit", [True, False])
def test_a_transaction_ends_in_a_deleted_topic_so_that_it_can_be_restored(commit: bool) -> None:
    world = World(5, bumps=True, loss=0)
    world.exists = False
    client = Client(world)
    client.init()
    client.produce(0, "a/0")
    client.produce(1, "a/1")
    image = world.image
    trash = {IDS[DATA]: TrashedTopic(image.topics[DATA], 1)}
    world.image = MetadataImage(version=2, topics={TRANSACTIONS_TOPIC: image.topics[TRANSACTIONS_TOPIC]}, trash=trash)
    client.end(commit)
    world.clock.advance(5_000)
    world.image = image
    world.check()
    assert world.visible(0) == (["a/0"] if commit else [])


def state_of(world: World) -> TransactionState:
    (machine,) = world.services[world.replicated[TRANSACTIONS_TOPIC, 0].leader].coordinators.leading()
    return machine.transactions["tx"].state


def create_again(world: World, deleted_ms: int | None) -> None:
    """Replace the topic by one of a single partition, whose log is that of account 1. `deleted_ms` None: the old one cannot be restored."""
    old = world.image.topics[DATA]
    trash = {} if deleted_ms is None else {old.topic_id: TrashedTopic(old, deleted_ms)}
    world.image = replace(world.image, topics={**world.image.topics, DATA: replace(old, partitions=old.partitions[1:])}, trash=trash)
    world.exists = True


@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("leaderless", [True, False])
def test_a_transaction_ends_in_a_deleted_topic_whose_name_is_used_again(commit: bool, leaderless: bool) -> None:
    world = World(5, bumps=True, loss=0)
    client = Client(world)
    client.init()
    client.produce(0, "a/0")
    image, one = world.image, world.replicated[DATA, 0]
    create_again(world, world.clock.now_ms())
    leader, one.leader = one.leader, 0 if leaderless else one.leader
    client.end(commit)
    world.clock.advance(5_000)
    assert ("transaction_stuck" in world.troubles.counts()) == leaderless
    one.leader = leader
    world.clock.advance(5_000)
    world.image = image
    client.produce(0, "b/0")
    client.end(not commit)
    world.clock.advance(5_000)
    world.check()
    assert world.visible(0) == ["a/0" if commit else "b/0"]


@pytest.mark.parametrize("commit", [True, False])
def test_a_transaction_ends_in_a_replaced_topic_whose_leader_has_heard_of_the_restore_late(commit: bool) -> None:
    world = World(5, bumps=True, loss=0)
    client = Client(world)
    client.init()
    image, old = world.image, world.image.topics[DATA]
    kept = replace(old, name="kept", replaced=True, former_names={DATA: world.clock.now_ms()})
    world.clock.advance(60_000)
    client.produce(0, "a/0")
    restored = replace(old, topic_id=b"r" * 16, partitions=old.partitions[1:], restoring=True)
    restoration = Restoration(restored.topic_id, old.topic_id, 1, 0, 0, replaced_id=old.topic_id)
    task = TaskImage(1, RESTORE, "restore", 0, 1, restoration=restoration)
    world.image = replace(image, topics={**image.topics, DATA: restored, "kept": kept}, tasks={1: task})
    client.end(commit)
    world.clock.advance(5_000)
    world.image = image  # the restore is cancelled
    client.produce(0, "b/0")
    client.end(not commit)
    world.clock.advance(5_000)
    world.check()
    assert world.visible(0) == ["a/0" if commit else "b/0"]


def replace_topic(world: World, renamed_ms: int) -> None:
    """Let a restore that has ended replace the topic by one of a single partition, whose log is that of account 1."""
    old = world.image.topics[DATA]
    kept = replace(old, name="kept", replaced=True, former_names={DATA: renamed_ms})
    restored = replace(old, topic_id=b"r" * 16, partitions=old.partitions[1:])
    world.image = replace(world.image, topics={**world.image.topics, DATA: restored, "kept": kept})


@pytest.mark.parametrize("commit", [True, False])
def test_a_transaction_ends_in_the_restored_topic_although_its_coordinator_hears_of_the_restore_late(commit: bool) -> None:
    world = World(5, bumps=True, loss=0)
    client = Client(world)
    client.init()
    client.produce(0, "a/0")
    for replica in world.replicated[DATA, 0].replicas.values():
        replica.configure(replace(replica.config, replaced=True))
    client.end(commit)
    world.clock.advance(5_000)
    replace_topic(world, world.clock.now_ms())
    world.clock.advance(5_000)
    assert state_of(world) in (TransactionState.COMPLETE_COMMIT, TransactionState.COMPLETE_ABORT)
    replaced, restored = (world.replicated[DATA, number].replicas[1] for number in (0, 1))
    assert (replaced.last_stable_offset, restored.high_watermark) == (2, 1), "both have the marker"


@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("moves", [False, True], ids=["same_coordinator", "next_coordinator"])
@pytest.mark.parametrize("lose_name", [create_again, replace_topic])
def test_a_transaction_ends_in_a_former_topic_however_late_its_leader_hears(
    lose_name: Callable[[World, int], None], moves: bool, commit: bool
) -> None:
    world = World(5, bumps=True, loss=0)
    image = world.image = replace(world.image, feature_level=RELEASE_0_9)
    client = Client(world)
    client.init()
    lost_ms = world.clock.now_ms()
    world.clock.advance(60_000)
    client.produce(0, "a/0")
    if moves:
        coordinator = world.replicated[TRANSACTIONS_TOPIC, 0]
        coordinator.elect(coordinator.leader % 3 + 1, True)
    lose_name(world, lost_ms)
    former = world.replicated[DATA, 0]
    leader, former.leader = former.leader, 0
    client.end(commit)
    world.clock.advance(5_000)
    former.leader = leader
    world.clock.advance(5_000)
    world.image = image  # the topic comes back
    client.produce(0, "b/0")
    client.end(not commit)
    world.clock.advance(5_000)
    world.check()
    assert world.visible(0) == ["a/0" if commit else "b/0"]


def test_a_transaction_does_not_wait_for_a_replaced_topic_to_which_it_has_not_written() -> None:
    world = World(5, bumps=True, loss=0)
    old = world.image.topics[DATA]
    lost = (replace(old.partitions[0], group_id=group_id(b"k" * 16, 0)),)
    kept = replace(old, name="kept", topic_id=b"k" * 16, partitions=lost, replaced=True, former_names={DATA: world.clock.now_ms()})
    world.image = replace(world.image, topics={**world.image.topics, "kept": kept}, feature_level=RELEASE_0_9)
    world.clock.advance(60_000)
    client = Client(world)
    client.init()
    client.produce(0, "a/0")
    client.end(commit=True)
    world.clock.advance(5_000)
    assert state_of(world) is TransactionState.COMPLETE_COMMIT


def test_a_transaction_ends_when_its_topic_is_created_again_with_fewer_partitions() -> None:
    world = World(5, bumps=True, loss=0)
    client = Client(world)
    client.init()
    client.produce(1, "a/1")
    create_again(world, None)
    client.end(commit=True)
    world.clock.advance(5_000)
    assert state_of(world) is TransactionState.COMPLETE_COMMIT


def test_all_idle_transactional_ids_expire_in_one_round(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("broker.coordinator.transactions.leader.EXPIRED_AT_ONCE", 3)
    world = World(6, bumps=True, loss=0)
    service = world.services[world.replicated[TRANSACTIONS_TOPIC, 0].leader]
    for number in range(10):
        service.init_producer(str(number), 60_000, None, lambda answer: None)
    world.clock.advance(2_000)
    (machine,) = service.coordinators.leading()
    assert len(machine.transactions) == 10
    service._leader_of(machine).expire(Ages(world.clock.now_ms()), 1_000)
    world.clock.advance(1_000)
    assert not machine.transactions


def test_a_short_cleanup_interval_aborts_a_transaction_soon_after_its_timeout() -> None:
    world = World(3, bumps=True, loss=0, settings={"transaction.abort.timed.out.transaction.cleanup.interval.ms": 200})
    service = world.services[world.replicated[TRANSACTIONS_TOPIC, 0].leader]
    answers: list[Answer] = []
    service.init_producer(TX, 300, None, answers.append)
    world.clock.advance(100)
    service.add_partitions(TX, (answers[0].producer_id, answers[0].epoch), [(DATA, 0)], answers.append)
    world.clock.advance(250)
    assert service.describe(TX).state is TransactionState.ONGOING
    world.clock.advance(400)
    assert service.describe(TX).state is not TransactionState.ONGOING


def test_a_short_cleanup_interval_removes_an_id_soon_after_it_has_expired() -> None:
    settings = {"transactional.id.expiration.ms": 5_000, "transaction.remove.expired.transaction.cleanup.interval.ms": 500}
    world = World(3, bumps=True, loss=0, settings=settings)
    service = world.services[world.replicated[TRANSACTIONS_TOPIC, 0].leader]
    service.init_producer(TX, 60_000, None, lambda answer: None)
    world.clock.advance(4_900)
    assert len(service.list_transactions()) == 1
    world.clock.advance(2_000)
    assert service.list_transactions() == []


def test_idle_transactional_id_expires() -> None:
    world = World(6, bumps=True, loss=0)
    client = Client(world)
    client.init()
    client.transfer("a")
    world.clock.advance(604_800_000 // 100)
    one = world.replicated[TRANSACTIONS_TOPIC, 0]
    (machine,) = world.services[one.leader].coordinators.leading()
    assert "tx" in machine.transactions
    world.services[one.leader]._leader_of(machine).expire(Ages(world.clock.now_ms()), 1_000)
    world.clock.advance(1_000)
    assert "tx" not in machine.transactions
    world.check()


@pytest.mark.parametrize("seed", range(examples(6)))
def test_fast_commits_and_aborts_are_never_fenced(seed: int) -> None:
    """The abort arrives while the markers of the commit are being written, with the epoch that the commit returned."""
    world = World(seed, bumps=True, loss=0)
    client = Client(world)
    client.init()
    for number in range(5):
        assert client.produce(0, f"{number}/0") is ErrorCode.NONE
        assert client.end(commit=True) is ErrorCode.NONE
        assert client.end(commit=False) is ErrorCode.NONE
    world.heal()
    world.check()
    assert len(world.visible(0)) == 5


def test_transaction_in_the_last_epoch_does_not_stop_other_timeouts() -> None:
    world = World(3, bumps=True, loss=0)
    client = Client(world)
    client.init()
    client.produce(0, "open/0")
    one = world.replicated[TRANSACTIONS_TOPIC, 0]
    (machine,) = world.services[one.leader].coordinators.leading()
    last = Transaction("last", 7, EPOCH_MAX, TransactionState.ONGOING, 10_000, frozenset({(DATA, 1)}))
    write = Write(encode_key("last"), encode_value(last))
    machine.shard.submit("last", lambda: Outcome(None, [write]), lambda _: None, lambda error: None)
    world.heal()
    world.check()
    assert machine.transactions["last"].state is TransactionState.COMPLETE_ABORT


def test_too_long_transactional_id_is_refused() -> None:
    world = World(1, bumps=True, loss=0)
    client = Client(world)
    leader = world.services[world.replicated[TRANSACTIONS_TOPIC, 0].leader]
    answers: list[Answer] = []
    leader.init_producer("x" * 40_000, 60_000, None, answers.append)
    world.clock.advance(100)
    assert answers == [Answer(ErrorCode.INVALID_REQUEST)]
    client.init()


def test_new_transactional_ids_are_refused_when_all_together_take_too_much_memory() -> None:
    world = World(1, bumps=True, loss=0)
    client = Client(world)
    client.init()
    one = world.replicated[TRANSACTIONS_TOPIC, 0]
    (machine,) = world.services[one.leader].coordinators.leading()
    world.services[one.leader].coordinators.stored_bytes_max = machine.memory_bytes + 1
    answers: list[Answer] = []
    world.services[one.leader].init_producer("another", 60_000, None, answers.append)
    world.clock.advance(100)
    assert answers == [Answer(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)]
    client.init()
    assert client.add(0) is ErrorCode.NONE, "known ids are used as before"


def test_a_transaction_ends_in_a_deleted_topic_that_can_be_restored() -> None:
    """Otherwise its records would be missing afterwards, although the client was told that they are committed."""
    world = World(5, bumps=True, loss=0)
    client = Client(world)
    client.init()
    client.produce(0, "a/0")
    client.produce(1, "a/1")
    before, world.exists = world.image, False
    topics = {TRANSACTIONS_TOPIC: before.topics[TRANSACTIONS_TOPIC]}
    world.image = MetadataImage(version=2, topics=topics, trash={IDS[DATA]: TrashedTopic(before.topics[DATA], 1)})
    client.end(commit=True)
    world.clock.advance(5_000)
    world.image = before
    world.check()
    assert world.visible(0) == ["a/0"] and world.visible(1) == ["a/1"]


def test_a_deleted_topic_without_leader_does_not_delay_later_transactions() -> None:
    world = World(5, bumps=True, loss=0)
    create_again(world, world.clock.now_ms())
    world.replicated[DATA, 0].leader = 0
    world.clock.advance(10_000)
    client = Client(world)
    client.init()
    client.add(0)
    client.end(commit=True)
    world.clock.advance(100)
    assert state_of(world) is TransactionState.COMPLETE_COMMIT


def test_large_transactions_time_out_in_turns_and_log_little(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    caplog.set_level("INFO")
    monkeypatch.setattr("broker.io.steps.TURN", 2 * CHANGE)
    world = World(3, bumps=True, loss=0)
    world.exists = False
    Client(world).init()
    service = world.services[world.replicated[TRANSACTIONS_TOPIC, 0].leader]
    (machine,) = service.coordinators.leading()
    partitions = frozenset(("deleted", number) for number in range(200))
    large = [Transaction(str(number) * 30_000, 7 + number, 0, TransactionState.ONGOING, 0, partitions) for number in range(3)]
    writes = [Write(encode_key(one.transactional_id), encode_value(one)) for one in large]
    aborted: list[int] = []

    def tick(_: None) -> None:
        service._tick()
        aborted.append(caplog.text.count("aborting"))

    machine.shard.submit("any", lambda: Outcome(None, writes), tick, lambda error: None)
    world.clock.advance(5_000)
    assert aborted == [1] and len(caplog.text) < 100_000
    assert {machine.transactions[one.transactional_id].state for one in large} == {TransactionState.COMPLETE_ABORT}
