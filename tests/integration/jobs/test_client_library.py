"""The producer and the fetch of the built-in client on real nodes: retriable errors, leaders that hang or are missing, outages and forks."""

import gc
import os
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.consuming.fetch import FetchOptions
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.errors import Cause, ClientError, RefusedError, TopicReplacedError, UnansweredError, UnknownResultError, UnreachableError
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.client.retries import RETRIABLE
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchResponse
from chronik._kafka.protocol._generated.produce import ProduceResponse
from chronik._kafka.records.reader import Record
from chronik.testing import Cluster
from tests.support.conditions import WAIT_S

PATIENCE_S = WAIT_S
BROKEN = "broken"


def client_of(kafka, seconds=PATIENCE_S):
    return Client(parse_servers(kafka.bootstrap_servers), seconds)


def records(*values, key=None):
    return [Record(0, 1 << 40, key, value if isinstance(value, bytes) else str(value).encode()) for value in values]


def values(kafka, topic):
    return [one.value.decode() for one in kafka.records(topic)]


class Faults:
    """Replaces responses of real nodes by each retriable error in turn. The node has executed the request, so a wrong retry doubles records."""

    def __init__(self, monkeypatch, seed):
        self.chance = random.Random(seed)
        self.left = {kind: self.chance.sample([*sorted(RETRIABLE), BROKEN], len(RETRIABLE) + 1) for kind in (ProduceResponse, FetchResponse)}
        self._lock = threading.Lock()
        finish = Connection.finish
        monkeypatch.setattr(Connection, "finish", lambda connection, *arguments: self._change(connection, finish(connection, *arguments)))

    def _change(self, connection, answer):
        with self._lock:
            left = self.left.get(type(answer))
            if not left or not answer.responses or self.chance.random() < 0.5:
                return answer
            fault = left.pop()
            topic = self.chance.choice(answer.responses)
            partition = self.chance.choice(topic.partition_responses if isinstance(answer, ProduceResponse) else topic.partitions)
        if fault == BROKEN:
            connection.close()
            raise UnansweredError("the connection broke")
        partition.error_code = fault
        return answer


@pytest.mark.parametrize("seed", [1, 2])
def test_no_record_is_lost_or_doubled_through_every_retriable_error(kafka_cluster, monkeypatch, seed):
    for name in "ab":
        kafka_cluster.create_topic(name, 3)
    faults = Faults(monkeypatch, seed)
    expected = {}

    def write(writer):
        chance, count = random.Random(f"{seed} {writer}"), 0
        while faults.left[ProduceResponse] or count < 50:
            name, batch = chance.choice("ab"), records(*(f"{writer} {count + one:06}" for one in range(chance.randint(1, 5))))
            count += len(batch)
            delivery = producer.send(name, batch, [chance.randrange(3) for _ in batch])
            delivery.result()
            for record, number, offset in zip(batch, delivery.partitions, delivery.offsets(), strict=True):
                assert expected.setdefault((name, number, offset), record.value) == record.value

    with client_of(kafka_cluster) as client, Producer(client) as producer, ThreadPoolExecutor(3) as pool:
        list(pool.map(write, range(3)))
        rounds = 0
        while faults.left[FetchResponse] or not rounds:
            rounds += 1
            found = [
                (name, *one) for name in "ab" for some in Reader(client, name, [0, 1, 2]).read(dict.fromkeys(range(3), 0), False) for one in some
            ]
            assert len(found) == len(expected) and {(name, number, one.offset): one.value for name, number, one in found} == expected
    for writer in b"012":
        for tp in {key[:2] for key in expected}:
            own = [value for key, value in sorted(expected.items()) if key[:2] == tp and value[0] == writer]
            assert own == sorted(own)


def test_a_topic_without_a_leader_holds_up_no_other(kafka_cluster):
    kafka_cluster.create_topic("lonely", 1, replication_factor=1)
    kafka_cluster.create_topic("safe", 3)
    with client_of(kafka_cluster) as client, Producer(client) as producer:
        producer.write("lonely", records("before"))
        node = kafka_cluster.kill(leader_of=("lonely", 0))
        waiting = producer.send("lonely", records("during"))
        for number in range(30):
            producer.write("safe", records(number), [number % 3])
        assert not waiting.written and not waiting.failures
        kafka_cluster.restart(node)
        assert waiting.result() == [(0, 1, 1)]
    assert values(kafka_cluster, "lonely") == ["before", "during"] and len(values(kafka_cluster, "safe")) == 30


def test_a_batch_leaves_a_leader_that_hangs(kafka_cluster):
    kafka_cluster.create_topic("t", 1)
    with client_of(kafka_cluster, 100) as client, Producer(client) as producer:
        producer.write("t", records("before"))
        node = kafka_cluster.pause(leader_of=("t", 0))
        assert producer.write("t", records("during")) == [(0, 1, 1)]
        kafka_cluster.resume(node)
        producer.write("t", records("after"))
    assert values(kafka_cluster, "t") == ["before", "during", "after"]


def test_the_producer_reports_an_outage_of_all_nodes_and_goes_on_after_it(kafka_cluster):
    kafka_cluster.create_topic("t", 1)
    with client_of(kafka_cluster) as client, Producer(client) as producer:
        producer.write("t", records("before"))
        for node in (1, 2, 3):
            kafka_cluster.kill(node)
        with pytest.raises(UnreachableError) as caught:
            producer.write("t", records("lost"))
        assert caught.value.cause == Cause.NO_BROKER
        kafka_cluster.restart()
        producer.write("t", records("after"))
    assert values(kafka_cluster, "t") == ["before", "after"]


def test_records_that_arrive_during_a_write_share_the_next(kafka):
    kafka.create_topic("t", 1)
    with client_of(kafka) as client, Producer(client) as producer, kafka.delay("Produce", 300) as delayed:
        deliveries = [producer.send("t", records(number)) for number in range(200)]
        assert [one.result() for one in deliveries] == [[(0, 1, number)] for number in range(200)]
        assert delayed.hits < 50


def test_a_refused_record_fails_only_its_own_call(kafka):
    kafka.create_topic("t", 1, config={"max.message.bytes": 2000, "cleanup.policy": "compact"})
    with client_of(kafka) as client, Producer(client) as producer, kafka.delay("Produce", 200, times=1):
        calls = [records(0, key=b"0"), records(bytes(3000), key=b"large"), records("no key"), records(1, key=b"1"), [Record(0, 0, b"2", "text")]]
        calls.append(records(*[bytes(500)] * 20, key=b"many"))
        deliveries = [producer.send("t", call) for call in calls]
        for delivery in deliveries:
            delivery.wait()
    failures = [[getattr(error, "code", type(error)) for error in one.failures.values()] for one in deliveries]
    assert failures == [[], [ErrorCode.MESSAGE_TOO_LARGE], [ErrorCode.INVALID_RECORD], [], [TypeError], []]
    assert [one.key for one in kafka.records("t")] == [b"0", b"1"] + [b"many"] * 20


def test_records_fail_with_the_reason_after_the_timeout(kafka):
    kafka.create_topic("t", 1)
    with client_of(kafka, 3) as client, Producer(client) as producer:
        with kafka.fail("Produce", "NOT_ENOUGH_REPLICAS"), pytest.raises(ClientError, match="NOT_ENOUGH_REPLICAS"):
            producer.write("t", records("refused"))
        with pytest.raises(RefusedError, match="no such topic"):
            producer.write("missing", records("a"))
        with pytest.raises(RefusedError, match="has 1 partitions"):
            producer.write("t", records("a"), [1])
    with pytest.raises(ClientError, match="closed"):
        producer.write("t", records("a"))
    assert values(kafka, "t") == []


def test_without_a_producer_id_a_request_with_an_unknown_result_is_not_repeated(kafka):
    kafka.create_topic("t", 1)
    with client_of(kafka) as client, Producer(client, is_idempotent=False) as producer:
        with kafka.fail("Produce", "NOT_LEADER_OR_FOLLOWER", times=1):
            producer.write("t", records("repeated"))
        with kafka.lose_answer("Produce"), pytest.raises(UnknownResultError, match="may have been written"):
            producer.write("t", records("once"))
    assert values(kafka, "t") == ["repeated", "once"]


def test_a_topic_that_is_created_again_gets_writes_and_ends_reads(kafka):
    kafka.create_topic("t", 3)
    with client_of(kafka) as client, Producer(client) as producer, Fetcher(client, FetchOptions(wait_ms=0)) as fetcher:
        producer.write("t", records("old"), [0])
        assert fetcher.fetch({("t", 0): 0})
        kafka.delete_topic("t")
        kafka.create_topic("t", 1)
        producer.write("t", [one for key in b"abcdef" for one in records(key, key=bytes([key]))])
        with pytest.raises(TopicReplacedError):
            fetcher.fetch({("t", 0): 1})
        topics.add_partitions(client, "t", 2)
        kafka.wait_for(lambda: len(client.topic("t").partitions) == 2)
        assert producer.write("t", records("added"), [1]) == [(1, 1, 0)]
    assert values(kafka, "t") == [*map(str, b"abcdef"), "added"]


@pytest.mark.parametrize("later_topic", ["old", "new"])
def test_a_producer_that_outlives_its_cluster_shares_its_id_with_no_other(later_topic):
    """A new cluster gives out the same ids again, and would acknowledge one producer's batch as a repetition of the other's."""
    with Cluster() as first:
        first.create_topic("old", 1)
        client = client_of(first)
        survivor = Producer(client)
        survivor.write("old", records("gone"))
        port = parse_servers(first.bootstrap_servers)[0][1]
    with Cluster(port=port) as second, survivor, client, Producer(client_of(second)) as newcomer:
        for name in (later_topic, "other"):
            second.create_topic(name, 1)
        newcomer.write("other", records("uses an epoch"))
        survivor.write(later_topic, records("survivor"))
        newcomer.write(later_topic, records("newcomer"))
        assert values(second, later_topic) == ["survivor", "newcomer"]


def test_each_partition_is_first_in_turn(kafka):
    """A broker fills its response in the order of the request. So busy partitions could hold back the others for ever."""
    kafka.create_topic("t", 3)
    with client_of(kafka) as client, Producer(client) as producer, Fetcher(client, FetchOptions(response_bytes=1)) as fetcher:
        producer.write("t", records(0, 1, 2), [0, 1, 2])
        offsets = {("t", number): 0 for number in range(3)}
        served = Counter(tp for _ in offsets for tp, found in fetcher.fetch(offsets) if found.records)
    assert served == Counter(offsets.keys())


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_producer_works_after_a_fork_and_leaves_no_thread(kafka):
    kafka.create_topic("t", 1)
    before = set(threading.enumerate())
    producer = Producer(client_of(kafka))
    producer.write("t", records("parent"))
    child = os.fork()
    if not child:
        try:
            producer.write("t", records("child"))
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    producer.write("t", records("parent again"))
    assert values(kafka, "t") == ["parent", "child", "parent again"]
    del producer
    gc.collect()
    kafka.wait_for(lambda: not [one for one in set(threading.enumerate()) - before if one.name == "kafka-producer"])
