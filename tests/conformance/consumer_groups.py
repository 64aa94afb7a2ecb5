"""`python -m tests.conformance.consumer_groups [client ...]`: consumer groups of KIP-848 with Java, franz-go and confluent-kafka, on three nodes.

Each member is a process with the arguments SERVERS GROUP NAME MODE (plain, pattern, static or classic). It reads the topic named like the group until
its input ends, and prints lines of `NAME assigned|revoked|lost PARTITION` and `NAME record VALUE`. All append to one file, which orders the events.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from chronik._kafka.client.administration import groups
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.conformance import java
from tests.support.processes import ProcessCluster, wait_until

PARTITIONS = 6
NEEDS = {"confluent-kafka": (), "franz-go": ("go",), "java": ("javac", "mvn")}
SETTINGS = {
    "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "CHRONIK_KAFKA__GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
    "CHRONIK_KAFKA__GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS": "1000",
    "CHRONIK_KAFKA__GROUP_CONSUMER_SESSION_TIMEOUT_MS": "20000",
}


def build(name, folder):
    """Return the command that starts a member."""
    if name == "java":
        java.fetch()
        subprocess.run(["javac", "-proc:none", "-cp", java.JAVA[-1], "-d", folder, java.HERE / "GroupMember.java"], check=True)
        return [*java.JAVA[:-1], f"{java.JAVA[-1]}:{folder}", "GroupMember"]
    if name == "franz-go":
        subprocess.run(["go", "build", "-o", folder, "./groupmember"], cwd=java.HERE / "go", check=True)
        return [folder / "groupmember"]
    return [sys.executable, "-m", "tests.conformance.group_member"]


class Application:
    def __init__(self, cluster, group, folder, stack):
        self.cluster, self.group, self.stack = cluster, group, stack
        self.command = build(group, folder)
        self.path = folder / f"{group}.events"
        self.output = stack.enter_context(self.path.open("ab", buffering=0))
        self.client = stack.enter_context(Client(parse_servers(cluster.bootstrap), 60))
        self.producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "log_level": 0})
        self.members = {}
        self.produced = 0
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic(group, PARTITIONS, 3)])[group].result(60)

    def start(self, mode):
        process = subprocess.Popen([*self.command, self.cluster.bootstrap, self.group, mode, mode], stdin=subprocess.PIPE, stdout=self.output)
        self.members[mode] = self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def stop(self, name):
        process = self.members.pop(name)
        process.stdin.close()
        assert process.wait(60) == 0

    def kill(self, name):
        self.members.pop(name).kill()
        self.output.write(f"{name} killed 0\n".encode())

    def replay(self):
        """Return the owner of each partition and the consumed values."""
        owners, values = {}, set()
        for line in self.path.read_text().splitlines():
            match line.split():
                case name, "assigned", partition:
                    assert owners.setdefault(partition, name) == name, f"{name} got partition {partition} of {owners[partition]}"
                case name, "revoked", partition if owners.get(partition) == name:
                    del owners[partition]
                case name, "lost", partition:
                    raise AssertionError(f"{name} has lost partition {partition}")
                case name, "killed", _:
                    owners = {partition: owner for partition, owner in owners.items() if owner != name}
                case _, "record", value:
                    values.add(value)
        return owners, values

    def produce(self):
        for partition in range(PARTITIONS):
            self.producer.produce(self.group, str(self.produced), partition=partition)
            self.produced += 1
        assert self.producer.flush(60) == 0

    def settle(self, step, kind="consumer"):
        """Wait until the members have equal shares, and have consumed and committed new records. Returns the owners."""

        def stable():
            assert all(process.poll() is None for process in self.members.values()), "a member has ended"
            if Counter(self.replay()[0].values()) != dict.fromkeys(self.members, PARTITIONS // len(self.members)):
                return False
            found = describe_members(self.client, self.group)
            return (found["type"], found["state"]) == (kind, "Stable")

        self.produce()
        try:
            wait_until(f"{step}: a stable group", stable, 90)
        except AssertionError as error:
            error.add_note(f"clients: {self.replay()[0]}\ncoordinator: {describe_members(self.client, self.group)}")
            raise
        self.produce()
        wait_until(f"{step}: all records", lambda: len(self.replay()[1]) == self.produced)
        wait_until(f"{step}: all commits", lambda: sum(groups.committed(self.client, self.group).values()) == self.produced)
        print(f"passed  {self.group}: {step}", flush=True)
        return self.replay()[0]


def come_and_go(app, tools):
    app.start("classic")
    app.settle("a classic group", "classic")
    app.start("static")
    app.start("pattern")
    owners = app.settle("conversion, with a static member and a regular expression")
    app.stop("static")
    app.start("static")
    assert app.settle("restart of the static member") == owners
    coordinator = app.cluster.nodes[app.cluster.wait_leader("__consumer_offsets")]
    coordinator.kill()
    assert app.settle("kill -9 of the coordinator") == owners
    coordinator.start()
    app.kill("static")
    if tools:
        tools("--describe", "--members", "--verbose", "--group", app.group, must=r"pattern +\d +\d+ +java:\d")
    app.settle("kill -9 of a member")
    app.stop("pattern")
    app.settle("conversion back", "classic")
    app.stop("classic")
    app.start("plain")
    app.settle("conversion of the empty group")
    app.stop("plain")
    coordinator.wait_ready()


def check_java(app, runner):
    def tools(*arguments, must):
        runner.tool(f"{java.TOOLS}.consumer.group.ConsumerGroupCommand", "--timeout", "60000", *arguments, must=must)

    come_and_go(app, tools)
    tools("--list", "--type", "consumer", "--state", must=r"java +Consumer +Empty")
    tools("--reset-offsets", "--to-earliest", "--all-topics", "--execute", "--group", "java", must=r"java +5 +0")
    tools("--describe", "--group", "java", must=r"java +5 +0 +14 +14")
    tools("--delete", "--group", "java", must="successful")
    print("passed  kafka-consumer-groups", flush=True)
    assert "[1, 2, 3, 5, 6, 7, 8, 16]" in runner.java(str(java.HERE / "GroupRecords.java"), runner.bootstrap)
    print("passed  Kafka decodes the records", flush=True)


def main():
    parser = argparse.ArgumentParser(description="Run consumer groups of KIP-848 with real clients.")
    parser.add_argument("clients", nargs="*", default=list(NEEDS), help=", ".join(NEEDS))
    names = parser.parse_args().clients
    if not NEEDS.keys() >= set(names):
        parser.error(f"the clients are {', '.join(NEEDS)}")
    with tempfile.TemporaryDirectory() as directory, ProcessCluster(Path(directory, "cluster"), environment=SETTINGS) as cluster:
        for name in names:
            if missing := [program for program in NEEDS[name] if shutil.which(program) is None]:
                print(f"SKIPPED {name}: {' and '.join(missing)} not found")
                continue
            with ExitStack() as stack:
                app = Application(cluster, name, Path(directory), stack)
                if name == "java":
                    check_java(app, java.Cluster(cluster, Path(directory)))
                else:
                    come_and_go(app, None)
        assert cluster.surprises() == []


if __name__ == "__main__":
    main()
