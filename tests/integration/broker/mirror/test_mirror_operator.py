"""A seeded operator moves topics between two real clusters, back, and in again. Whenever a command reports success, both sides must agree.

`CHRONIK_OPERATOR_SEEDS` sets how many seeds run (2).
"""

import json
import os
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from itertools import count
from urllib.request import Request, urlopen

import pytest
from confluent_kafka import Producer
from typer.testing import CliRunner

from chronik._kafka.client.administration import groups, share_groups, topics
from chronik._kafka.client.administration.offsets import list_offsets
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.client.producing import producer
from chronik._kafka.records.reader import Record
from cli.ctl.app import app
from tests.conformance.mirror import PATIENCE_S, chronik, kill_and_start, read_all
from tests.support.processes import wait_until

TOPICS = ("orders", "__heartbeats")
COPY, MOVED, CLOSING, BACK, DELETED = "copy", "moved", "closing", "back", "deleted"
UNSETTLED = {"no_leader", "node_unreachable", "leaderless_partitions", "under_replicated_partitions"}
FLAGS = "--yes --quiet-for 1ms"


def client(cluster):
    return Client(parse_servers(cluster.bootstrap), PATIENCE_S)


def is_settled(node):
    """Whether all partitions have their leaders and replicas."""
    return UNSETTLED.isdisjoint(problem["code"] for problem in json.loads(node.get("/health")[1]).get("problems", ()))


class Topic:
    """The model of one partition: the committed values on each side, and how many of them its two groups have read."""

    def __init__(self, name):
        self.name, self.state = name, COPY
        self.shared, self.only_old, self.only_new = [], [], []
        self.read = self.read_in_old = 0


class Operator:
    def __init__(self, seed, old, new):
        self.random, self.old, self.new = random.Random(seed), old, new
        self.topics = [Topic(name) for name in TOPICS]
        self.values = (b"%d" % number for number in count())
        self.done = Counter()
        for topic in self.topics:
            with client(old) as connected:
                topics.create(connected, topic.name, 1, len(old.nodes), {"retention.ms": "-1"})
            self.write(topic)
            self.consume(topic)
        self.mirror(f"create old --from {old.bootstrap} --replicas {len(new.nodes)}")

    def mirror(self, line, succeeds=True):
        admin = self.new.nodes[self.random.choice(list(self.new.nodes))].admin
        done = CliRunner().invoke(app, f"mirror {line} --admin 127.0.0.1:{admin} --timeout 60", catch_exceptions=False)
        assert succeeds in (None, done.exit_code == 0), f"{line}: {done.output}"
        return done

    def records(self, cluster, topic):
        return [(place[2], record[1]) for place, record in sorted(read_all(cluster.bootstrap, "read_committed", [(topic.name, 0)]).items())]

    def check(self, cluster, topic, values):
        records = self.records(cluster, topic)
        assert [value for _, value in records] == values
        with client(cluster) as connected:
            reader = groups.committed(connected, f"{topic.name}-readers")[topic.name, 0]
            worker = share_groups.positions(connected, f"{topic.name}-workers")[topic.name, 0].offset
        assert [sum(offset < start for offset, _ in records) for start in (reader, worker)] == [topic.read] * 2

    def append(self, cluster, topic):
        values = [next(self.values) for _ in range(self.random.randint(2, 5))]
        with client(cluster) as connected:
            producer.Producer(connected).write(topic.name, [Record(0, 1 << 40, None, value, [("a", None)]) for value in values])
        return values

    def write(self, topic):
        if topic.state in (COPY, CLOSING, BACK) and self.done:
            with pytest.raises(RefusedError, match=r"read-only copy|has closed the topic"):
                self.append(self.new, topic)
        if topic.state == MOVED:
            topic.only_new += self.append(self.new, topic)
        elif topic.state != CLOSING:
            (topic.only_old if topic.state == DELETED else topic.shared).extend(self.append(self.old, topic))

    def write_late(self, topic):
        topic.only_old += self.append(self.old, topic)

    def transact(self, topic):
        writer = Producer({"bootstrap.servers": self.new.bootstrap, "transactional.id": "job", "log_level": 0})
        writer.init_transactions(PATIENCE_S)
        for end in (writer.abort_transaction, writer.commit_transaction):
            writer.begin_transaction()
            writer.produce(topic.name, value := next(self.values))
            writer.flush()
            end(PATIENCE_S)
        topic.only_new.append(value)
        wait_until("the marker", lambda: self.records(self.new, topic)[-1][1] == value)

    def consume(self, topic):
        cluster = self.new if topic.state == MOVED else self.old
        records = self.records(cluster, topic)
        topic.read = self.random.randint(max(topic.read, len(records) - 1), len(records))
        if cluster is self.old:
            topic.read_in_old = topic.read
        with client(cluster) as connected:
            offsets = {(topic.name, 0): records[topic.read - 1][0] + 1}
            groups.commit(connected, f"{topic.name}-readers", offsets)
            share_groups.reset(connected, f"{topic.name}-workers", offsets)

    def alter(self, _):
        self.mirror(f"alter old --throttle {self.random.choice(('0', '1MB'))}")

    def kill(self, _):
        cluster = self.random.choice((self.old, self.new))
        self.restart(cluster, [self.random.choice(list(cluster.nodes))])

    def restart(self, cluster, nodes):
        kill_and_start(cluster, nodes)
        wait_until("all replicas", lambda: all(map(is_settled, cluster.nodes.values())))

    def is_whole(self, topic):
        return topic.state in (COPY, MOVED) and not topic.only_old

    def promote(self, topic):
        self.mirror(f"promote old --topics {topic.name} {FLAGS}", self.is_whole(topic))
        if self.is_whole(topic):
            topic.state = MOVED
            self.check(self.new, topic, topic.shared + topic.only_new)

    def judge(self, topic):
        """A copy may still be on its way, so only the other states must get a definite answer."""
        line, judged = self.random.choice((("status old", self.topics), (f"verify old --topics {topic.name}", [topic])))
        expected = all(map(self.is_whole, judged)) and (None if any(one.state == COPY for one in judged) else True)
        if self.mirror(line, expected).exit_code == 0:
            for one in judged:
                self.check(self.new, one, one.shared + one.only_new)

    def attempt_revert(self, topic, node=1):
        body = json.dumps({"name": "old", "topics": topic.name, "quiet_ms": 0, "keep_diverged": True}).encode()
        request = Request(f"http://127.0.0.1:{self.new.nodes[node].admin}/admin/mirrors/revert", body, {"Content-Type": "application/json"})
        with urlopen(request, timeout=PATIENCE_S) as response:
            return json.load(response)

    def interrupt_revert(self, topic, victims=None):
        """The leader, the node that was asked, or both die as soon as the source has new records, which is usually before the cursor is stored."""
        self.write(topic)
        leader = self.new.wait_leader(topic.name)
        asked = next((node for node in self.new.nodes if node != leader), leader)
        victims = victims or self.random.choice((["leader"], ["asked"], ["leader", "asked"]))
        wait_until("the topic to close", lambda: "the topics are being closed" in self.attempt_revert(topic, asked)["waiting"])
        topic.state = CLOSING
        with client(self.old) as connected, ThreadPoolExecutor(1) as pool:
            before = list_offsets(connected, {(topic.name, 0): -1})
            attempt = pool.submit(self.attempt_revert, topic, asked)
            while not attempt.done() and list_offsets(connected, {(topic.name, 0): -1}) == before:
                pass
            self.restart(self.new, {leader if victim == "leader" else asked for victim in victims})
            assert isinstance(attempt.exception(), OSError | HTTPException | None)

    def cancel(self, topic):
        """The source keeps the records that it has got. Its groups stay behind until the next revert."""
        self.mirror(f"revert old --topics {topic.name} --cancel {FLAGS}")
        topic.state = MOVED

    def abandon(self, topic):
        """A producer dies inside a transaction, which times out while the topic is being closed."""
        writer = Producer({"bootstrap.servers": self.new.bootstrap, "transactional.id": "lost", "transaction.timeout.ms": 9000, "log_level": 0})
        writer.init_transactions(PATIENCE_S)
        writer.begin_transaction()
        writer.produce(topic.name, next(self.values))
        writer.flush()
        self.revert(topic)

    def revert(self, topic):
        line = f"revert old --topics {topic.name} {FLAGS}"
        if topic.state in (COPY, BACK):
            self.mirror(line, False)
            return
        if topic.only_old and topic.state == MOVED:
            assert "has changed in the source" in self.mirror(line, False).output
        self.mirror(line + " --keep-diverged" * bool(topic.only_old))
        topic.read += len(topic.only_old) if topic.read > len(topic.shared) else 0
        topic.shared, topic.only_old, topic.only_new = topic.shared + topic.only_old + topic.only_new, [], []
        topic.read_in_old = topic.read
        self.check(self.old, topic, topic.shared)
        self.become(topic, COPY if topic.state == DELETED else BACK)

    def delete(self, topic):
        with client(self.new) as connected:
            topics.delete(connected, [topic.name])
        topic.only_new, topic.read = [], topic.read_in_old
        self.become(topic, DELETED if topic.state == MOVED else COPY)

    def become(self, topic, state):
        topic.state = state
        if state == COPY:
            wait_until("the new copy", lambda: topic.name in str(json.loads(self.new.nodes[1].get("/admin/mirrors")[1])[0]["topics"]))

    def do(self, step, topic):
        print(step, topic.name, topic.state)
        self.done[step] += 1
        getattr(self, step)(topic)


ALWAYS = ("write", "promote", "judge", "revert")
STEPS = {
    COPY: (*ALWAYS, "promote", "promote", "promote", "consume", "alter", "delete", "kill"),
    MOVED: (*ALWAYS, "write", "transact", "consume", "consume", "write_late", "interrupt_revert", "interrupt_revert", "abandon", "delete", "kill"),
    CLOSING: (*ALWAYS, "revert"),
    BACK: (*ALWAYS, "consume", "delete", "delete", "delete"),
    DELETED: (*ALWAYS, "revert"),
}


@pytest.fixture
def clusters(tmp_path, request):
    with chronik(tmp_path / "old", 1) as old, chronik(tmp_path / "new", getattr(request, "param", 1)) as new:
        yield old, new
        assert new.surprises() == []


@pytest.mark.slow
def test_a_revert_that_is_interrupted_and_one_after_late_writes(clusters):
    operator = Operator(0, *clusters)
    for step in ("promote", "transact", "write", "consume", "interrupt_revert", "write", "promote", "revert", "revert"):
        operator.do(step, operator.topics[0])
    for step in ("promote", "write_late", "write", "write", "consume", "promote", "judge", "revert"):
        operator.do(step, operator.topics[1])


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("clusters", [3], indirect=True)
def test_a_revert_on_three_nodes_with_kills(clusters):
    operator = Operator(0, *clusters)
    first, second = operator.topics
    for step in ("promote", "transact", "consume"):
        operator.do(step, first)
    operator.interrupt_revert(first, ["leader"])
    for step in ("write", "cancel", "judge", "write", "consume"):
        operator.do(step, first)
    operator.interrupt_revert(first, ["asked"])
    for step in ("write", "revert", "write", "delete", "promote"):
        operator.do(step, first)
    for step in ("promote", "write", "consume", "abandon"):
        operator.do(step, second)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("clusters", [3], indirect=True)
@pytest.mark.parametrize("seed", range(1, 1 + int(os.environ.get("CHRONIK_OPERATOR_SEEDS", "2"))))
def test_success_means_that_both_sides_agree(clusters, seed):
    operator = Operator(seed, *clusters)
    for _ in range(40):
        topic = operator.random.choice(operator.topics)
        operator.do(operator.random.choice(STEPS[topic.state]), topic)
