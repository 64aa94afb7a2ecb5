"""`python -m tests.conformance.streams_groups`: a Kafka Streams application (StreamsMember.java) and kafka-streams-groups, on three nodes."""

import shutil
import subprocess
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from chronik._kafka.client.administration import groups
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.conformance import java
from tests.support.processes import EndedError, ProcessCluster, wait_until

GROUP = "shop"
REGIONS = {f"customer-{number}": f"region-{number % 5}" for number in range(20)}
TOPICS = {"orders": 2, "customers": 3, "totals": 1}
SHUT_DOWN = 3
SETTINGS = {
    "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "1",
    "CHRONIK_KAFKA__GROUP_STREAMS_HEARTBEAT_INTERVAL_MS": "1000",
    "CHRONIK_KAFKA__GROUP_STREAMS_SESSION_TIMEOUT_MS": "15000",
    "CHRONIK_KAFKA__GROUP_STREAMS_NUM_STANDBY_REPLICAS": "1",
}


class Application:
    def __init__(self, cluster, folder, stack):
        self.cluster, self.folder, self.stack = cluster, folder, stack
        self.runner = java.Cluster(cluster, folder)
        self.members, self.expected, self.totals = {}, Counter(), {}
        common = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        self.admin = AdminClient(common)
        for created in self.admin.create_topics([NewTopic(name, size, 3) for name, size in TOPICS.items()]).values():
            created.result(60)
        self.client = stack.enter_context(Client(parse_servers(cluster.bootstrap), 60))
        self.consumer = stack.enter_context(Consumer({**common, "group.id": "check", "enable.auto.commit": False}))
        self.consumer.assign([TopicPartition("totals", 0, 0)])
        self.producer = Producer({**common, "enable.idempotence": True, "partitioner": "murmur2_random"})
        for customer, region in REGIONS.items():
            self.producer.produce("customers", region, customer)
        assert self.producer.flush(60) == 0

    def start(self, name, protocol="streams"):
        command = [*java.JAVA[:-1], f"{java.JAVA[-1]}:{self.folder}", f"-Djava.io.tmpdir={self.folder}", "StreamsMember"]
        with (self.folder / f"{name}.log").open("ab") as log:
            process = subprocess.Popen([*command, self.cluster.bootstrap, protocol, name, self.folder / name], stdin=subprocess.PIPE, stdout=log)
        self.members[name] = self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def stop(self, name):
        process = self.members.pop(name)
        process.stdin.close()
        assert process.wait(90) == 0

    def query(self, name, region):
        def answers():
            return [line.split()[1:] for line in (self.folder / f"{name}.log").read_text().splitlines() if line.startswith("query ")]

        before = len(answers())
        self.members[name].stdin.write(f"{region}\n".encode())
        self.members[name].stdin.flush()
        wait_until("the result of a query", lambda: len(answers()) > before)
        return answers()[-1]

    def order(self):
        for number, (customer, region) in enumerate(REGIONS.items()):
            self.producer.produce("orders", customer, partition=number % TOPICS["orders"])
            self.expected[region] += 1
        assert self.producer.flush(60) == 0

    def is_stable(self):
        """Orders keep coming while tasks move."""
        self.order()
        assert all(process.poll() is None for process in self.members.values()), "a member has ended"
        found = describe_members(self.client, GROUP)
        return found and found["state"] == "Stable" and {one["client"][0] for one in found["members"]} == set(self.members)

    def has_counted(self):
        for record in self.consumer.consume(1000, 0.2):
            region, count = record.key().decode(), int(record.value())
            if not self.totals.get(region, 0) < count <= self.expected[region]:
                raise EndedError("an order was counted twice")  # `wait_until` would try again after a failed assertion
            self.totals[region] = count
        return self.totals == self.expected

    def settle(self, step):
        """Returns the members."""
        wait_until(f"{step}: a stable group", self.is_stable, 120)
        wait_until(f"{step}: exact counts", self.has_counted, 120)
        print(f"passed  {step}: {self.expected.total()} orders counted once", flush=True)
        return sorted(describe_members(self.client, GROUP)["members"], key=lambda one: one["member"])

    def wait_empty(self):
        wait_until("an empty group", lambda: describe_members(self.client, GROUP)["state"] == "Empty", 90)

    def tool(self, *arguments, must):
        self.runner.tool(f"{java.TOOLS}.streams.StreamsGroupCommand", *arguments, must=must)


def check_queries(app):
    def agree():
        answers = {name: app.query(name, "region-0") for name in app.members}
        hosts = {answer[0] for answer in answers.values()}
        return len(hosts) == 1 and answers.get(hosts.pop(), [])[1:] == ["1", str(app.expected["region-0"])]

    wait_until("the same active and standby host for all, and the count there", agree)
    print("passed  interactive queries", flush=True)


def kill_leader(app, topic):
    node = app.cluster.nodes[app.cluster.wait_leader(topic)]
    app.order()
    node.kill()
    members = app.settle(f"kill -9 of the leader of {topic}")
    node.start()
    node.wait_ready()
    return members


def come_and_go(app):
    app.start("a")
    app.settle("creation of internal topics")
    app.start("b")
    members = app.settle("a second process")
    active, standby = ([task for one in members for task in one[role]] for role in ("active_tasks", "standby_tasks"))
    assert sorted(active) == sorted(set(active)) and sorted(standby) == sorted(task for task in active if not task.startswith("1_")), members
    assert kill_leader(app, "__consumer_offsets") == members
    assert all(one["member"] for one in groups.describe(app.client, GROUP)["partitions"])
    check_queries(app)
    kill_leader(app, "shop-counts-changelog")
    app.tool("--describe", "--group", GROUP, "--members", "--verbose", must=r"ACTIVE.*STANDBY")
    app.tool("--describe", "--group", GROUP, "--topology", must="KSTREAM-KEY-SELECT")
    app.tool("--describe", "--group", GROUP, must=r"orders +1 +0")
    app.order()
    app.members.pop("a").kill()
    app.settle("kill -9 of a process")
    app.stop("b")
    app.wait_empty()
    app.start("b", "classic")  # it refuses internal topics whose sizes differ from its own computation
    app.settle("change to the classic protocol")
    app.stop("b")
    app.wait_empty()
    app.start("a")
    app.start("b")
    app.settle("change back")
    app.producer.produce("orders", "poison")
    assert [process.wait(90) for process in app.members.values()] == [SHUT_DOWN, SHUT_DOWN]
    print("passed  shutdown of the application", flush=True)


def administer(app):
    app.wait_empty()
    app.tool("--list", "--state", must=r"shop +Empty")
    app.tool("--reset-offsets", "--group", GROUP, "--input-topic", "orders", "--to-earliest", "--execute", must=r"orders +1 +0")
    app.tool("--delete-offsets", "--group", GROUP, "--input-topic", "orders", must="Successful")
    app.tool("--delete", "--group", GROUP, "--delete-all-internal-topics", must="successful")
    wait_until("no internal topics", lambda: not any(name.startswith(GROUP) for name in app.admin.list_topics(timeout=30).topics))
    app.runner.tool("FeatureCommand", "describe", must=r"streams.version.*FinalizedVersionLevel: 1")
    print("passed  kafka-streams-groups, kafka-features", flush=True)
    assert "17, 19, 20, 21, 22, 23]" in app.runner.java(str(java.HERE / "GroupRecords.java"), app.cluster.bootstrap)
    print("passed  Kafka decodes the records", flush=True)


def main():
    if not (shutil.which("javac") and shutil.which("mvn")):
        print("SKIPPED: javac and mvn are needed")
        return
    java.fetch()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        subprocess.run(["javac", "-proc:none", "-cp", java.JAVA[-1], "-d", folder, java.HERE / "StreamsMember.java"], check=True)
        cluster = stack.enter_context(ProcessCluster(folder / "cluster", environment=SETTINGS))
        app = Application(cluster, folder, stack)
        try:
            come_and_go(app)
            administer(app)
        except Exception as error:
            for log in sorted(folder.glob("*.log")):
                error.add_note(f"{log.name}: {log.read_text()[-3000:]}")
            raise
        assert cluster.surprises() == []


if __name__ == "__main__":
    main()
