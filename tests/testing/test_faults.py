"""Injected faults, tested with real clients: their effect, number and end."""

from __future__ import annotations

import threading
import time

import psutil
import pytest
from confluent_kafka import KafkaError, Producer
from kafka import KafkaConsumer, KafkaProducer
from kafka.errors import NotEnoughReplicasError

from chronik.testing import Cluster, ClusterError
from tests.conditions import WAIT_S


def test_a_failed_request_is_retried_without_duplicates(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    failure = kafka.fail(api="Produce", error="NOT_ENOUGH_REPLICAS", times=2)
    producer = KafkaProducer(bootstrap_servers=kafka.bootstrap_servers, retries=5, retry_backoff_ms=10)
    producer.send("orders", b"one").get(WAIT_S)
    producer.close()
    assert failure.hits == 2
    assert [record.value for record in kafka.records("orders")] == [b"one"]


def test_a_producer_without_retries_receives_the_error(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    with kafka.fail(api="Produce", error="NOT_ENOUGH_REPLICAS") as failure:
        producer = KafkaProducer(bootstrap_servers=kafka.bootstrap_servers, retries=0, enable_idempotence=False)
        with pytest.raises(NotEnoughReplicasError):
            producer.send("orders", b"one").get(WAIT_S)
        assert failure.hits >= 1
    producer.send("orders", b"two").get(WAIT_S)
    producer.close()
    assert [record.value for record in kafka.records("orders")] == [b"two"]


def test_an_idempotent_producer_writes_once_after_a_lost_response(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    lost = kafka.lose_answer(api="Produce")
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, "enable.idempotence": True, "retry.backoff.ms": 10})
    producer.produce("orders", b"one")
    assert kafka.records("orders", count=1)[0].value == b"one"
    assert producer.flush(WAIT_S) == 0
    assert lost.hits == 1
    assert [record.value for record in kafka.records("orders")] == [b"one"]


def test_a_delayed_request_takes_at_least_the_delay(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, "linger.ms": 0})
    producer.produce("orders", b"first")
    assert producer.flush(WAIT_S) == 0
    with kafka.delay(api="Produce", ms=300) as slow:
        start = time.monotonic()
        producer.produce("orders", b"slow")
        assert producer.flush(WAIT_S) == 0
        assert time.monotonic() - start >= 0.3
        assert slow.hits == 1


def test_a_delayed_fetch_returns_its_records(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    kafka.produce("orders", "one")
    slow = kafka.delay(api="Fetch", ms=100, times=2)
    consumer = KafkaConsumer("orders", bootstrap_servers=kafka.bootstrap_servers, auto_offset_reset="earliest", consumer_timeout_ms=20_000)
    assert next(consumer).value == b"one"
    consumer.close()
    assert slow.hits >= 1


def test_reading_records_does_not_count_as_a_hit(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    failure = kafka.fail(api="Fetch", error="KAFKA_STORAGE_ERROR", times=1)
    kafka.produce("orders", "one")
    assert len(kafka.records("orders")) == 1
    assert failure.hits == 0


def test_failed_metadata_keeps_the_brokers(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    failure = kafka.fail(api="Metadata", error="LEADER_NOT_AVAILABLE", times=3)
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, "topic.metadata.refresh.fast.interval.ms": 20})
    producer.produce("orders", b"one")
    assert producer.flush(WAIT_S) == 0
    assert failure.hits == 3


def test_clients_reconnect_after_dropped_connections(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    producer = KafkaProducer(bootstrap_servers=kafka.bootstrap_servers, retries=5)
    producer.send("orders", b"one").get(WAIT_S)
    assert kafka.drop_connections() >= 1
    producer.send("orders", b"two").get(WAIT_S)
    producer.close()
    assert [record.value for record in kafka.records("orders")] == [b"one", b"two"]


def test_a_full_disk_refuses_records_until_it_has_space(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    errors: list[KafkaError | None] = []
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, "retries": 0, "linger.ms": 0})

    def refused() -> bool:
        producer.produce("orders", b"one", on_delivery=lambda error, _: errors.append(error))
        producer.flush(20)
        return errors[-1] is not None

    kafka.disk_full()
    assert refused()
    kafka.end_faults()
    assert not refused()


def test_a_killed_leader_is_replaced_and_restarts_with_its_data(kafka_cluster: Cluster) -> None:
    kafka = kafka_cluster
    kafka.create_topic("orders")
    kafka.produce("orders", "one")
    killed = kafka.kill(leader_of=("orders", 0))
    kafka.produce("orders", "two")
    kafka.restart()
    others = {1, 2, 3} - {killed}
    for node in others:
        kafka.kill(node)
        kafka.produce("orders", f"without {node}")
        kafka.restart(node)
    assert len(kafka.records("orders")) == 4


def test_records_are_stored_once_if_the_leader_steps_down_before_it_answers(kafka_cluster: Cluster) -> None:
    """Node 1, which the fixture asks first, loses its followers. `pause` does not serve, because the fixture's calls cannot overlap."""
    kafka = kafka_cluster
    kafka.create_topic("orders", partitions=3)
    partitions = Producer(kafka.confluent_config()).list_topics("orders", WAIT_S).topics["orders"].partitions
    partition = next((number for number, one in partitions.items() if one.leader == 1), 0)
    kafka.produce("orders", "one", partition=partition)
    ports = [int(server.rpartition(":")[2]) for server in kafka.bootstrap_servers.split(",")[1:]]
    listening = [(process, one) for process in psutil.Process().children(recursive=True) for one in process.net_connections()]
    followers = {process for process, one in listening if one.status == psutil.CONN_LISTEN and one.laddr.port in ports}
    assert len(followers) == 2
    for follower in followers:
        follower.suspend()
        threading.Timer(3, follower.resume).start()
    assert kafka.produce("orders", "two", partition=partition) == 1
    assert [record.value for record in kafka.records("orders")] == [b"one", b"two"]


def test_a_new_cluster_survives_the_loss_of_its_first_node_at_once() -> None:
    """That node created the cluster, so it is the only voter of the metadata at first."""
    with Cluster(nodes=3) as cluster:
        cluster.kill(1)
        cluster.create_topic("orders")
        cluster.produce("orders", "one")
        assert len(cluster.records("orders")) == 1


def test_a_paused_leader_is_replaced_and_continues_as_a_follower(kafka_cluster: Cluster) -> None:
    kafka = kafka_cluster
    kafka.create_topic("orders")
    paused = kafka.pause(leader_of=("orders", 0))
    kafka.produce("orders", "one")
    kafka.resume()
    assert kafka.kill(leader_of=("orders", 0)) != paused
    kafka.produce("orders", "two")
    assert [record.value for record in kafka.records("orders")] == [b"one", b"two"]


def test_a_stopped_single_node_raises_an_error_and_keeps_its_data(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    kafka.produce("orders", "one")
    kafka.kill()
    with pytest.raises(ClusterError, match=r"no node of the cluster is running; start one with restart\(\)"):
        kafka.records("orders")
    kafka.restart()
    assert [record.value for record in kafka.records("orders")] == [b"one"]


def test_a_restart_shuts_a_running_node_down_cleanly(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    kafka.produce("orders", "one")
    kafka.restart()
    assert "SIGTERM received, stopping" in kafka.log()
    assert f"Kafka listener on port {kafka.bootstrap_servers.partition(':')[2]} stopped" in kafka.log()
    assert [record.value for record in kafka.records("orders")] == [b"one"]


def test_a_misspelt_fault_is_refused_with_a_suggestion(kafka: Cluster) -> None:
    with pytest.raises(ClusterError, match="unknown API 'produce'; did you mean 'Produce'"):
        kafka.fail(api="produce", error="NOT_ENOUGH_REPLICAS")
    with pytest.raises(ClusterError, match="unknown error 'NOT_ENOUGH_REPLICA'; did you mean 'NOT_ENOUGH_REPLICAS'"):
        kafka.fail(api="Produce", error="NOT_ENOUGH_REPLICA")
    with pytest.raises(ClusterError, match="there is no node 4; the cluster has nodes 1 to 1"):
        kafka.kill(4)


def test_a_fault_for_no_request_affects_none(kafka):
    kafka.create_topic("orders")
    faults = [kafka.fail("Produce", "INVALID_RECORD", times=0), kafka.delay("Produce", 60_000, times=0), kafka.lose_answer("Produce", times=0)]
    producer = KafkaProducer(bootstrap_servers=kafka.bootstrap_servers, retries=0, enable_idempotence=False)
    assert producer.send("orders", b"one").get(WAIT_S).offset == 0
    producer.close()
    assert [fault.hits for fault in faults] == [0, 0, 0]
    with pytest.raises(ValueError, match="times is -1, but must be 0 or more"):
        kafka.fail("Produce", "INVALID_RECORD", times=-1)
