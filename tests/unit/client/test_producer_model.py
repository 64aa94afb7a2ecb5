"""The producer's queues under random steps, against a plain model of a broker. Requests are late, lost and refused, and callers give up."""

import random
from collections import Counter

import pytest

from chronik._kafka.client.connection.metadata import TopicMetadata
from chronik._kafka.client.errors import LeaderRefusedError, UnansweredError, UnknownResultError, refusal
from chronik._kafka.client.producing.delivery import Delivery
from chronik._kafka.client.producing.identity import Epochs, Identity
from chronik._kafka.client.producing.topic_queue import TopicQueue
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.metadata import MetadataResponsePartition
from chronik._kafka.records.reader import Record
from tests.support.examples import examples

PARTITIONS, NODES, RECORDS_MAX = 2, (1, 2), 4
LATER_S = 1e12


class Log:
    """One partition. It accepts `RECORDS_MAX` records in a batch, and none whose key is b"bad"."""

    def __init__(self):
        self.values = []
        self.epoch, self.sequence, self.recent = -1, 0, {}

    def append(self, identity, records):
        """Returns the base offset, or an error code as a negative number."""
        if len(records) > RECORDS_MAX:
            return -ErrorCode.MESSAGE_TOO_LARGE
        if any(record.key == b"bad" for record in records):
            return -ErrorCode.INVALID_RECORD
        if (identity, len(records)) in self.recent:
            return self.recent[identity, len(records)]
        if identity.epoch < self.epoch:
            return -ErrorCode.INVALID_PRODUCER_EPOCH
        if identity.sequence != (self.sequence if identity.epoch == self.epoch else 0):
            return -ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
        self.epoch, self.sequence = identity.epoch, identity.sequence + len(records)
        self.recent[identity, len(records)] = len(self.values)
        self.values += [record.value for record in records]
        return self.recent[identity, len(records)]


class World:
    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.topic = TopicQueue("t")
        self.epochs = Epochs(is_idempotent=True)
        self.epochs.upcoming = Identity(7, 0, 0)
        self.logs = [Log() for _ in range(PARTITIONS)]
        self.deliveries = []
        self.requests = {}
        """By node: the batches that it has not answered."""
        self.late = []
        """Batches whose connection broke, and that may still arrive."""
        self.count = 0

    def send(self):
        records = []
        for _ in range(self.chance.randint(1, 9)):
            self.count += 1
            records.append(Record(0, 0, b"bad" if self.chance.random() < 0.02 else None, b"%05d" % self.count))
        delivery = Delivery("t", records, [self.chance.randrange(PARTITIONS) for _ in records], LATER_S, lambda _: None)
        self.deliveries.append(delivery)
        self.topic.add(delivery, self.metadata() if self.chance.random() < 0.7 else None, 0.0)

    def metadata(self, is_calm=False):
        leaders = {number: self.chance.choice(NODES) for number in range(PARTITIONS) if is_calm or self.chance.random() < 0.9}
        return TopicMetadata("t", b"id", 0, [MetadataResponsePartition()] * PARTITIONS, leaders, 0.0)

    def refresh(self, is_calm=False):
        self.topic.refresh(self.metadata(is_calm), LATER_S)

    def start(self):
        node = self.chance.choice(NODES)
        if not self.requests.get(node):
            due = [queue for leader, queue in self.topic.due() if leader == node]
            self.requests[node] = [(queue, queue.take(node, self.epochs.take, 0.0)) for queue in due]

    def answer(self, is_calm=False):
        node = self.chance.choice(NODES)
        for queue, batch in self.requests.pop(node, []):
            fate = "ok" if is_calm else self.chance.choices(["ok", "refused", "lost", "late", "timeout"], [6, 1, 1, 1, 1])[0]
            result = self.logs[queue.tp[1]].append(batch.identity, batch.records) if fate in ("ok", "lost", "timeout") else None
            if fate == "late":
                self.late.append((queue.tp[1], batch))
            if fate == "ok" and result >= 0:
                queue.acknowledge(batch, result, 0.0)
            elif fate in ("lost", "late"):
                queue.refuse(batch, node, UnansweredError("broken"))
            else:
                code = {"refused": ErrorCode.NOT_LEADER_OR_FOLLOWER, "timeout": ErrorCode.REQUEST_TIMED_OUT}.get(fate) or -result
                queue.refuse(batch, node, refusal(code, "write", kind=LeaderRefusedError))

    def arrive_late(self):
        if self.late:
            number, batch = self.late.pop(self.chance.randrange(len(self.late)))
            self.logs[number].append(batch.identity, batch.records)

    def give_up(self):
        chosen = self.chance.choice(self.deliveries[-3:] or [None])
        self.topic.give_up(lambda delivery: delivery is chosen)


def run(seed):
    world = World(seed)
    steps = [world.send, world.refresh, world.start, world.answer, world.arrive_late, world.give_up]
    for step in world.chance.choices(steps, [3, 4, 8, 8, 1, 0.5], k=300):
        step()
    for _ in range(5000):
        if world.topic.is_idle:
            break
        world.refresh(is_calm=True)
        world.start()
        for _ in range(4):
            world.answer(is_calm=True)
    while world.late:
        world.arrive_late()
    return world


@pytest.mark.parametrize("part", range(2))
def test_each_record_is_stored_once_and_in_order_or_reported(part):
    seen = Counter()
    for seed in range(part, examples(400), 2):
        world = run(seed)
        assert world.topic.is_idle, seed
        for log in world.logs:
            assert log.values == sorted(set(log.values)), seed
        stored = {value for log in world.logs for value in log.values}
        for delivery in world.deliveries:
            for record, number, result in zip(delivery.records, delivery.given, delivery.offsets(), strict=True):
                seen[getattr(result, "code", type(result))] += 1
                if isinstance(result, int):
                    assert world.logs[number].values[result] == record.value, seed
                elif not isinstance(result, UnknownResultError):
                    assert record.value not in stored, (seed, result)
                if getattr(result, "code", None) == ErrorCode.INVALID_RECORD:
                    assert any(one.key == b"bad" for one in delivery.records), f"{seed}: refused for the record of another caller"
    assert seen[int] > seen[UnknownResultError] > 0 and seen[ErrorCode.INVALID_RECORD] and not seen[ErrorCode.MESSAGE_TOO_LARGE]


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_batch_in_flight_goes_to_a_restored_topic_only_if_the_replaced_one_refuses_it(is_stored):
    world = World(0)
    former, restored = (TopicMetadata("t", topic_id, 0, [MetadataResponsePartition()], {0: 1}, 0.0) for topic_id in (b"former", b"restored"))
    world.topic.add(Delivery("t", [Record(0, 0, None, b"once")], [0], LATER_S, lambda _: None), former, 0.0)
    ((_, queue),) = world.topic.due()
    batch = queue.take(1, world.epochs.take, 0.0)
    world.topic.refresh(restored, LATER_S)
    assert not list(world.topic.due())
    if is_stored:
        queue.acknowledge(batch, 0, 0.0)
    else:
        queue.refuse(batch, 1, refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER, "write", kind=LeaderRefusedError))
        assert world.topic.plan_refresh(0.0)
    world.topic.refresh(restored, LATER_S)
    assert [queue.topic_id for _, queue in world.topic.due()] == ([] if is_stored else [b"restored"])


@pytest.mark.parametrize("is_restored", [True, False])
def test_a_batch_without_an_answer_keeps_its_sequence_only_in_a_restored_topic(is_restored):
    world = World(0)
    former, later = (TopicMetadata("t", topic_id, 0, [MetadataResponsePartition()], {0: 1}, 0.0) for topic_id in (b"former", b"later"))
    world.topic.add(Delivery("t", [Record(0, 0, None, b"once")], [0], LATER_S, lambda _: None), former, 0.0)
    ((_, queue),) = world.topic.due()
    batch = queue.take(1, world.epochs.take, 0.0)
    queue.refuse(batch, 1, refusal(ErrorCode.REQUEST_TIMED_OUT, "write", kind=LeaderRefusedError))
    assert world.topic.doubtful_topic_id() == b"former"
    world.topic.refresh(later, LATER_S, is_restored=is_restored)
    ((_, queue),) = world.topic.due()
    again = queue.take(1, world.epochs.take, 0.0)
    assert (queue.topic_id, again.records, again.identity == batch.identity) == (b"later", batch.records, is_restored)


def test_the_last_epoch_asks_for_a_new_producer_id():
    epochs = Epochs(is_idempotent=True)
    epochs.upcoming = Identity(7, 32765, 0)
    assert [epochs.take() for _ in range(3)] == [Identity(7, 32765, 0), Identity(7, 32766, 0), None]
