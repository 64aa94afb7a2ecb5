"""Seeded faults of two relays, a real PostgreSQL and three nodes, under writers with slow commits and rollbacks.

The model is a table that the writers fill in the same transactions. The topics must equal it, in the order of each key.
"""

import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import psycopg
import pytest
from confluent_kafka import Consumer, TopicPartition

import chronik
from chronik._topics.outbox.lease import LEASE_S
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.support.examples import some

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
KEYS, WRITERS = 20, 3
PARTITIONS = {"orders": 3, "payments": 1}
TOPICS = {name: chronik.Topic(name, str) for name in PARTITIONS}


def write(url, seed, stopping):
    chance = random.Random(seed)
    while not stopping.wait(0.1):
        with suppress(psycopg.OperationalError), psycopg.connect(url) as connection:
            while not stopping.wait(0.01):
                transact(connection, chance)


def transact(connection, chance):
    """The lock on the key's counter puts the transactions of a key in order."""
    key, name, count = chance.randrange(KEYS), chance.choice(list(TOPICS)), chance.choice([1, 1, 1, 3, 40])
    (last,) = connection.execute("update counters set last = last + %s where key = %s returning last", (count, key)).fetchone()
    numbers = range(last - count + 1, last + 1)
    connection.execute("insert into committed select %s, %s, generate_series(%s::int, %s::int)", (name, key, numbers[0], last))
    is_undone = chance.random() < 0.2
    TOPICS[name].send_many(["undone" if is_undone else str(number) for number in numbers], key=key, using=connection)
    time.sleep(chance.choice([0] * 20 + [0.05, 0.5]))
    connection.rollback() if is_undone else connection.commit()


class Scene:
    def __init__(self, kafka, postgres, shop, folder, stack, seed):
        self.kafka = kafka
        self.postgres = postgres
        self.shop = shop
        self.chance = random.Random(seed)
        self.start_relay = lambda: stack.enter_context(started(folder, kafka.celery_url(), *CHRONIK, "outbox", shop.url))
        self.relays = [self.start_relay() for _ in range(2)]

    def _catch_leader(self):
        """Pause the relay that works, when it has stored a plan."""

        def caught():
            owners = self.shop.execute("select owner from chronik_outbox_relay")
            for relay in self.relays:
                if any(f":{relay.pid}:" in owner for (owner,) in owners):
                    relay.send_signal(signal.SIGSTOP)
                    if self.shop.unfinished_plans():
                        return relay
                    relay.send_signal(signal.SIGCONT)
            return None

        return self.kafka.wait_for(caught, 120)

    def _has_successor(self, relay):
        return any(f":{relay.pid}:" not in owner for (owner,) in self.shop.execute("select owner from chronik_outbox_relay"))

    def kill_relay(self):
        """Its lease is made older, so that the test need not wait for the end."""
        relay = self._catch_leader()
        relay.kill()
        relay.wait()
        self.shop.execute(f"update chronik_outbox_relay set renewed = renewed - {LEASE_S} where strpos(owner, ':{relay.pid}:') > 0")
        self.relays[self.relays.index(relay)] = self.start_relay()

    def stop_relay(self):
        relay = self._catch_leader()
        relay.terminate()
        relay.send_signal(signal.SIGCONT)
        assert relay.wait(120) == 0
        self.relays[self.relays.index(relay)] = self.start_relay()

    def pause_relay(self):
        relay = self._catch_leader()
        self.kafka.wait_for(lambda: self._has_successor(relay))
        relay.send_signal(signal.SIGCONT)

    def kill_database(self):
        relay = self._catch_leader()
        self.postgres.kill()
        relay.send_signal(signal.SIGCONT)
        self.postgres.start()

    def pause_database(self):
        self.postgres.send_signal(signal.SIGSTOP)
        time.sleep(self.chance.choice([1, LEASE_S + 1]))
        self.postgres.send_signal(signal.SIGCONT)

    def kill_node(self):
        self.kafka.kill(self.chance.randrange(1, 4))
        time.sleep(1.5)
        self.kafka.restart()

    def pause_node(self):
        self.kafka.pause(self.chance.randrange(1, 4))
        time.sleep(self.chance.choice([2, 6]))
        self.kafka.resume()

    def kill_all_nodes(self):
        self.kafka.restart()

    def lose_answers(self):
        self.kafka.lose_answer("Produce", times=3)


def read_uncommitted(kafka, name):
    """The values of each key, as another client reads them."""
    consumer = Consumer({**kafka.confluent_config(), "group.id": "check", "isolation.level": "read_uncommitted", "enable.partition.eof": True})
    consumer.assign([TopicPartition(name, number, 0) for number in range(PARTITIONS[name])])
    found = {}
    ends = 0
    while ends < PARTITIONS[name]:
        record = consumer.poll(60)
        if record.error():
            ends += 1
        else:
            found.setdefault(int(record.key()), []).append(record.value().decode())
    consumer.close()
    return found


@pytest.mark.parametrize(("seed", "repeats"), [(1, 1), *(pytest.param(seed, 5, marks=pytest.mark.long) for seed in some((2, 3)))])
def test_the_topics_equal_the_committed_rows(kafka_cluster, postgres, shop, tmp_path, seed, repeats):
    shop.execute(f"create table counters as select generate_series(0, {KEYS - 1}) as key, 0 as last")
    shop.execute("create table committed (topic text, key int, number int)")
    for name, count in PARTITIONS.items():
        kafka_cluster.create_topic(name, count)
    stopping = threading.Event()
    with ExitStack() as stack:
        scene = Scene(kafka_cluster, postgres, shop, tmp_path, stack, seed)
        steps = [scene.kill_relay, scene.kill_relay, scene.stop_relay, scene.pause_relay, scene.kill_database, scene.pause_database]
        steps = [*steps, scene.kill_node, scene.pause_node, scene.kill_all_nodes, scene.lose_answers] * repeats
        scene.chance.shuffle(steps)
        with ThreadPoolExecutor(WRITERS) as threads:
            writers = [threads.submit(write, shop.url, 10 * seed + number, stopping) for number in range(WRITERS)]
            try:
                for step in steps:
                    time.sleep(scene.chance.random())
                    step()
            finally:
                stopping.set()
        for writer in writers:
            writer.result()
        kafka_cluster.wait_for(lambda: shop.count() == 0, 120)
        assert [relay.poll() for relay in scene.relays] == [None, None]
    assert "Traceback" not in (tmp_path / "log").read_text()
    for name in TOPICS:
        committed = shop.execute(f"select key, array_agg(number::text order by number) from committed where topic = '{name}' group by key")
        assert read_uncommitted(kafka_cluster, name) == dict(committed) and len(committed) > KEYS / 2
