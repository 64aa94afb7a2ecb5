"""`python -m tests.conformance.queues [client ...]`: share groups with Java, franz-go and confluent-kafka, on three nodes.

Each worker is a process with the arguments SERVERS GROUP NAME. It reads the topic named like the group until its input ends, rejects bad records and
releases flaky ones once. It prints `NAME got VALUE DELIVERIES` and `NAME confirmed VALUE`. All append to one file, which orders the events.
Each client runs three times: the second group keeps the order of keys, and the third has a rate and fair turns.
"""

import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.conformance import java
from tests.support.processes import ProcessCluster, wait_until

NEEDS = {"confluent-kafka": (), "franz-go": ("go",), "java": ("javac", "mvn")}
KINDS = ("good", "good", "flaky", "good", "bad", "slow", "held")
KEYS = 60
RATE = 20
SETTINGS = {
    "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "CHRONIK_KAFKA__GROUP_SHARE_HEARTBEAT_INTERVAL_MS": "1000",
    "CHRONIK_KAFKA__GROUP_SHARE_SESSION_TIMEOUT_MS": "10000",
}


def build(name, folder):
    if name == "java":
        java.fetch()
        subprocess.run(["javac", "-proc:none", "-cp", java.JAVA[-1], "-d", folder, java.HERE / "QueueWorker.java"], check=True)
        return [*java.JAVA[:-1], f"{java.JAVA[-1]}:{folder}", "QueueWorker"]
    if name == "franz-go":
        subprocess.run(["go", "build", "-o", folder, "./queueworker"], cwd=java.HERE / "go", check=True)
        return [folder / "queueworker"]
    return [sys.executable, "-m", "tests.conformance.queue_worker"]


class Application:
    def __init__(self, cluster, name, folder, stack, keeps_order=False, suffix=""):
        group = f"{name}-ordered" if keeps_order else name + suffix
        self.cluster, self.group, self.stack, self.keeps_order = cluster, group, stack, keeps_order
        self.command = build(name, folder)
        self.path = folder / f"{group}.events"
        self.output = stack.enter_context(self.path.open("ab", buffering=0))
        self.client = stack.enter_context(Client(parse_servers(cluster.bootstrap), 60))
        self.producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "compression.type": "lz4", "log_level": 0})
        self.workers, self.sent = {}, set()
        self.predecessors, self.last_of_key = {}, {}
        topics.create(self.client, group, 3, 3, {})
        topics.create(self.client, f"dlq.{group}", 1, 3, {"errors.deadletterqueue.group.enable": "true"})
        letters = {"errors.deadletterqueue.topic.name": f"dlq.{group}", "errors.deadletterqueue.copy.record.enable": "true"}
        topics.change_settings(self.client, "group", group, {"share.auto.offset.reset": "earliest", "share.redelivery.backoff.ms": "200", **letters})
        if keeps_order:
            topics.change_settings(self.client, "group", group, {"share.key.order.enable": "true"})

    def start(self, name):
        process = subprocess.Popen([*self.command, self.cluster.bootstrap, self.group, name], stdin=subprocess.PIPE, stdout=self.output)
        self.workers[name] = self.stack.enter_context(process)
        self.stack.callback(process.kill)
        wait_until(f"a record for {name}", lambda: self.produce(1) or f"{name} got" in self.path.read_text(), 90)

    def stop(self, name):
        process = self.workers.pop(name)
        process.stdin.close()
        assert process.wait(60) == 0

    def produce(self, count=700):
        for number in range(len(self.sent), len(self.sent) + count):
            kind = KINDS[number % len(KINDS)]
            headers = {"chronik.deliver.at": str(time.time_ns() // 10**6 + number % 1000)} if kind == "held" else {}
            key, value = str(number % KEYS), f"{kind}{number}"
            self.producer.produce(self.group, value, key, partition=number % 3, headers=headers)
            self.sent.add(value)
            if self.keeps_order and key in self.last_of_key:
                self.predecessors[value] = self.last_of_key[key]
            if kind != "held":
                self.last_of_key[key] = value
        assert self.producer.flush(60) == 0

    def step(self, what, action):
        """Do `action` while records are on their way, then wait until the queue is empty."""

        def emptied():
            assert all(process.poll() is None for process in self.workers.values()), "a worker has ended"
            time.sleep(0.3)
            return [one["lag"] for one in groups.describe(self.client, self.group)["partitions"]] == [0, 0, 0]

        start = time.monotonic()
        self.produce()
        action()
        self.produce()
        wait_until(f"{what}: an empty queue", emptied, 90)
        worked, confirmed = set(), set()
        for line in self.path.read_text().splitlines():
            match line.split():
                case name, "got", value, deliveries:
                    assert value not in confirmed, f"{name} got {value} after its acknowledgement"
                    before = self.predecessors.get(value)
                    assert before is None or before in worked, f"{name} got {value} before {before} was finished"
                    if deliveries != "1" or not value.startswith("flaky"):
                        worked.add(value)
                case _, "confirmed", value:
                    confirmed.add(value)
        assert worked == self.sent, f"lost: {sorted(self.sent - worked)[:10]}"
        print(f"passed  {self.group}: {what} ({len(confirmed)} of {len(worked)} confirmed, {time.monotonic() - start:.0f} s)", flush=True)

    def check_dead_letters(self):
        bad, letters = {value.encode() for value in self.sent if value.startswith("bad")}, set()
        with closing(Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": "letters", "enable.auto.commit": False})) as consumer:
            consumer.assign([TopicPartition(f"dlq.{self.group}", 0, 0)])
            wait_until("all dead letters", lambda: letters.update(one.value() for one in consumer.consume(5000, 0.5)) or letters >= bad)
        assert letters == bad


def come_and_go(app):
    app.step("the first member", lambda: app.start("a"))
    app.step("a second member", lambda: app.start("b"))
    for role, topic in (("the coordinator", "__consumer_offsets"), ("a leader", app.group)):
        node = app.cluster.nodes[app.cluster.wait_leader(topic)]
        app.step(f"kill -9 of {role}", node.kill)
        node.start()
        node.wait_ready()
    app.start("c")
    app.step("a member leaves", lambda: app.stop("b"))
    app.step("kill -9 of a member", lambda: app.workers.pop("a").kill())
    app.check_dead_letters()


def obey_limits(app):
    """Two members work off the backlog of one key at the group's rate, and the few records of another key do not wait for it."""

    def got():
        return [line.split()[2] for line in app.path.read_text().splitlines() if " got " in line]

    topics.change_settings(app.client, "group", app.group, {"share.rate.limit": f"{RATE}/s", "share.key.concurrency": "5"})
    app.start("a")
    app.start("b")
    wait_until("an empty queue", lambda: not any(one["lag"] for one in groups.describe(app.client, app.group)["partitions"]), 90)
    before = len(got())
    start = time.monotonic()
    for key, count in (("busy", 3000), ("quiet", 10)):
        for number in range(count):
            app.producer.produce(app.group, f"{key}{number}", key, partition=number % 3)
        assert app.producer.flush(60) == 0
    wait_until("the quiet key", lambda: {f"quiet{number}" for number in range(10)} <= set(got()), 90)
    wait_until("three seconds of jobs", lambda: len(got()) - before >= 3 * RATE, 90)
    begun = len(got()) - before
    assert begun <= RATE * (time.monotonic() - start + 0.1) + 1, "the rate was passed"
    assert begun < 1500, "the quiet key has waited for the backlog"
    print(f"passed  {app.group}: a rate and fair turns ({begun} jobs, {time.monotonic() - start:.1f} s)", flush=True)


def check_tool(app, runner):
    def tool(*arguments, must):
        runner.tool(f"{java.TOOLS}.consumer.group.ShareGroupCommand", "--timeout", "60000", *arguments, must=must)

    tool("--describe", "--members", "--group", "java", must=r"java:0,1,2")
    app.stop("c")
    tool("--list", "--state", must=r"java +Empty")
    tool("--reset-offsets", "--to-earliest", "--all-topics", "--execute", "--group", "java", must=r"java +2 +0")
    tool("--describe", "--group", "java", must=rf"java +2 +0 +{len(app.sent) // 3}")
    tool("--delete-offsets", "--topic", "java", "--group", "java", must="Successful")
    tool("--delete", "--group", "java", must="successful")
    assert "10, 11, 14, 15]" in runner.java(str(java.HERE / "GroupRecords.java"), runner.bootstrap), "Kafka decodes the records"
    print("passed  kafka-share-groups", flush=True)


def main(names):
    if not NEEDS.keys() >= set(names):
        sys.exit(f"the clients are {', '.join(NEEDS)}")
    with tempfile.TemporaryDirectory() as directory, ProcessCluster(Path(directory, "cluster"), environment=SETTINGS) as cluster:
        for name in names or NEEDS:
            if not all(map(shutil.which, NEEDS[name])):
                print(f"SKIPPED {name}: it needs {' and '.join(NEEDS[name])}")
                continue
            for keeps_order in (False, True):
                with ExitStack() as stack:
                    app = Application(cluster, name, Path(directory), stack, keeps_order)
                    come_and_go(app)
                    if app.group == "java":
                        check_tool(app, java.Cluster(cluster, Path(directory)))
            with ExitStack() as stack:
                obey_limits(Application(cluster, name, Path(directory), stack, suffix="-limited"))
        assert cluster.surprises() == []


if __name__ == "__main__":
    main(sys.argv[1:])
