"""`python -m tests.conformance.java [tool ...]`: Kafka's own command line tools and a Streams program against our three-node cluster.

The jars come from Maven Central by the ordinary `mvn` into `.venv/conformance/java`; without `java` or `mvn`, nothing runs. Each tool is
run as a user would run it. Arguments select checks by a part of their name.
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from tests.chaos.small_logs import read_partition
from tests.conformance import definitions
from tests.integration.support.histories import run_history
from tests.integration.support.surviving import ClientFailedError
from tests.support.processes import ROOT, ProcessCluster, wait_until
from tools.harness import jars

HERE = Path(__file__).parent
JARS = ROOT / ".venv" / "conformance" / "java" / "kafka-4.4.0"
JAVA = ("java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dlog4j2.level=ERROR", "-cp", f"{JARS}/*")
TOOLS = "org.apache.kafka.tools"


def fetch() -> None:
    """Download the jars, if they are missing."""
    jars.fetch(HERE / "pom.xml", JARS)


class Failed(Exception):
    """A tool failed, or its output is wrong."""


class Cluster:
    """Runs tools against one running cluster; `folder` is for their files."""

    def __init__(self, cluster: ProcessCluster, folder: Path) -> None:
        self.processes = cluster
        self.bootstrap = cluster.bootstrap
        self.folder = folder

    def java(self, *arguments: str, text: str = "", seconds: int = 90, status: int | None = 0) -> str:
        """Run a Java class and return its output, both streams. Raises Failed if the exit status is not `status`."""
        command = [*JAVA, *arguments]
        try:
            done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=seconds, check=False)
        except subprocess.TimeoutExpired as error:
            raise Failed(f"did not end in {seconds} s: {str(error.stdout or '')[-300:]} {str(error.stderr or '')[-300:]}") from None
        output = done.stdout + done.stderr
        if status is not None and done.returncode != status:
            raise Failed(f"exit status {done.returncode}: {output.strip()[-700:]}")
        return output

    def tool(self, name: str, *arguments: str, text: str = "", seconds: int = 90, must: str = "", status: int | None = 0) -> str:
        """Run a tool with --bootstrap-server; its output must match `must`."""
        output = self.java(
            name if "." in name else f"{TOOLS}.{name}", "--bootstrap-server", self.bootstrap, *arguments, text=text, seconds=seconds, status=status
        )
        if must and not re.search(must, output):
            raise Failed(f"{must!r} is missing in: {output.strip()[-700:]}")
        return output

    def topic(self, name: str, partitions: int = 3) -> str:
        self.tool("TopicCommand", "--create", "--if-not-exists", "--topic", name, "--partitions", str(partitions), "--replication-factor", "3")
        return name

    def file(self, name: str, text: str) -> str:
        path = self.folder / name
        path.write_text(text)
        return str(path)


def kafka_topics(c: Cluster) -> None:
    c.tool("TopicCommand", "--create", "--topic", "java", "--partitions", "2", "--replication-factor", "3", must="Created topic java")
    c.tool("TopicCommand", "--list", must=r"(?m)^java$")
    c.tool("TopicCommand", "--alter", "--topic", "java", "--partitions", "4")
    c.tool("TopicCommand", "--describe", "--topic", "java", must=r"PartitionCount: 4\s+ReplicationFactor: 3")
    c.tool("TopicCommand", "--describe", "--under-replicated-partitions")
    c.tool("TopicCommand", "--create", "--topic", "java", status=1, must="already exists")
    c.tool("TopicCommand", "--delete", "--topic", "java")


def kafka_configs(c: Cluster) -> None:
    topic = c.topic("configured")
    command = "ConfigCommand"
    c.tool(command, "--alter", "--entity-type", "topics", "--entity-name", topic, "--add-config", "retention.ms=5000", must="Completed updating")
    c.tool(command, "--describe", "--entity-type", "topics", "--entity-name", topic, must=r"retention\.ms=5000")
    c.tool(command, "--alter", "--entity-type", "topics", "--entity-name", topic, "--delete-config", "retention.ms", must="Completed updating")
    c.tool(command, "--alter", "--entity-type", "brokers", "--entity-default", "--add-config", "message.max.bytes=2000000", must="Completed updating")
    c.tool(command, "--describe", "--entity-type", "brokers", "--entity-default", must=r"message\.max\.bytes=2000000")
    c.tool(
        command,
        "--describe",
        "--entity-type",
        "brokers",
        "--entity-name",
        "1",
        "--all",
        must=r"message\.max\.bytes=2000000.*DYNAMIC_DEFAULT_BROKER_CONFIG",
    )
    c.tool(command, "--alter", "--entity-type", "brokers", "--entity-default", "--delete-config", "message.max.bytes", must="Completed updating")
    c.tool(command, "--alter", "--entity-type", "topics", "--entity-name", topic, "--add-config", "retention.ms=x", status=1, must="Invalid value")


def kafka_get_offsets(c: Cluster) -> None:
    topic = c.topic("offsets", 1)
    c.tool("ConsoleProducer", "--topic", topic, text="a\nb\nc\n")
    c.tool("GetOffsetShell", "--topic", topic, must="offsets:0:3")
    c.tool("GetOffsetShell", "--topic", topic, "--time", "earliest", must="offsets:0:0")
    c.tool("GetOffsetShell", "--topic", topic, "--time", "max-timestamp", must=r"offsets:0:\d")


def kafka_users(c: Cluster) -> None:
    command = ("ConfigCommand", "--entity-type", "users")
    for user in ("ann", "bob"):
        add = "SCRAM-SHA-256=[iterations=8192,password=a secret],SCRAM-SHA-512=[password=a secret]"
        c.tool(*command, "--alter", "--entity-name", user, "--add-config", add, must=f"Completed updating config for user {user}")
    c.tool(*command, "--alter", "--entity-name", "bob", "--delete-config", "SCRAM-SHA-256", must="Completed updating config for user bob")
    found = c.tool(*command, "--describe", must=r"user-principal 'ann' are SCRAM-SHA-256=iterations=8192, SCRAM-SHA-512=iterations=4096")
    if "'bob' are SCRAM-SHA-512=iterations=4096" not in found:
        raise Failed(found)
    for mechanism, module in (("SCRAM-SHA-512", "scram.Scram"), ("SCRAM-SHA-256", "scram.Scram"), ("PLAIN", "plain.Plain")):
        for password, status in (("a secret", 0), ("wrong", 1)):
            login = f'org.apache.kafka.common.security.{module}LoginModule required username="ann" password="{password}";'
            lines = ("security.protocol=SASL_PLAINTEXT", f"sasl.mechanism={mechanism}", f"sasl.jaas.config={login}")
            settings = c.file("login.properties", "\n".join(lines))
            must = "" if status == 0 else "Authentication failed"
            c.tool("TopicCommand", "--list", "--command-config", settings, status=status, must=must)


def kafka_console(c: Cluster) -> None:
    topic = c.topic("console", 1)
    c.tool("ConsoleProducer", "--topic", topic, "--property", "parse.key=true", "--property", "key.separator=:", text="k:first\nk:second\n")
    command = f"{TOOLS}.consumer.ConsoleConsumer"
    c.tool(command, "--topic", topic, "--from-beginning", "--max-messages", "2", "--timeout-ms", "30000", must="first\nsecond")


def _last_figures(output: str) -> str:
    return [line for line in output.strip().splitlines() if not line.startswith("SLF4J") and line[:1].isdigit()][-1]


def kafka_producer_perf_test(c: Cluster) -> None:
    topic = c.topic("perf")
    properties = ["--producer-props", f"bootstrap.servers={c.bootstrap}", "acks=all"]
    arguments = ["--topic", topic, "--num-records", "20000", "--record-size", "1000", "--throughput", "-1", *properties]
    output = c.java(f"{TOOLS}.ProducerPerformance", *arguments)
    if "20000 records sent" not in output:
        raise Failed(output[-500:])
    print("   ", _last_figures(output))


def kafka_consumer_perf_test(c: Cluster) -> None:
    topic = c.topic("perf")
    output = c.tool("ConsumerPerformance", "--topic", topic, "--num-records", "10000", "--timeout", "30000", must=r"\d+\.\d+")
    print("   ", _last_figures(output))


def kafka_verifiable(c: Cluster) -> None:
    topic = c.topic("verifiable", 1)
    c.tool("VerifiableProducer", "--topic", topic, "--max-messages", "500", must='"acked":500')
    command = ["--topic", topic, "--group-id", "verifiers", "--max-messages", "500", "--reset-policy", "earliest"]
    output = c.tool("VerifiableConsumer", *command)
    consumed = sum(json.loads(line)["count"] for line in output.splitlines() if '"records_consumed"' in line)
    if consumed < 500:
        raise Failed(f"consumed {consumed} of 500: {output[-500:]}")


def kafka_consumer_groups(c: Cluster) -> None:
    topic = c.topic("grouped", 1)
    c.tool("ConsoleProducer", "--topic", topic, text="a\nb\nc\n")
    consumer = f"{TOOLS}.consumer.ConsoleConsumer"
    c.tool(consumer, "--topic", topic, "--group", "javas", "--from-beginning", "--max-messages", "2", "--timeout-ms", "30000")
    command = f"{TOOLS}.consumer.group.ConsumerGroupCommand"
    c.tool(command, "--list", must="javas")
    c.tool(command, "--describe", "--group", "javas", must=r"javas\s+grouped\s+0\s+\d\s+3")
    c.tool(command, "--describe", "--group", "javas", "--state", must="Empty")
    reset = ["--group", "javas", "--topic", topic, "--reset-offsets", "--to-earliest", "--execute"]
    c.tool(command, *reset, must=r"javas\s+grouped\s+0\s+0")
    c.tool(command, "--delete-offsets", "--group", "javas", "--topic", topic, must="Successful")
    c.tool(command, "--delete", "--group", "javas", must="successful")
    c.tool("GroupsCommand", "--list")


def kafka_reassign_partitions(c: Cluster) -> None:
    topic = c.topic("moved", 2)
    c.tool("ConsoleProducer", "--topic", topic, text="x\n" * 100)
    command = f"{TOOLS}.reassign.ReassignPartitionsCommand"
    topics = c.file("topics.json", json.dumps({"version": 1, "topics": [{"topic": topic}]}))
    c.tool(command, "--generate", "--topics-to-move-json-file", topics, "--broker-list", "1,2,3", must="Proposed partition reassignment")
    wishes = [{"topic": topic, "partition": 0, "replicas": [3, 1]}, {"topic": topic, "partition": 1, "replicas": [2, 3, 1]}]
    plan = c.file("plan.json", json.dumps({"version": 1, "partitions": wishes}))
    rate = ["--throttle", "50000000"]
    c.tool(command, "--execute", "--reassignment-json-file", plan, *rate, must=r"throttle limit was set to 50000000 B/s[\s\S]*Successfully started")
    settings = ["ConfigCommand", "--describe", "--entity-type"]
    c.tool(*settings, "brokers", "--entity-name", "1", must=r"leader\.replication\.throttled\.rate=50000000")
    c.tool(*settings, "topics", "--entity-name", topic, must=r"leader\.replication\.throttled\.replicas=")

    def complete() -> bool:
        return c.tool(command, "--verify", "--reassignment-json-file", plan).count("is completed") == 2

    wait_until("the reassignment", complete)
    if "throttled" in c.tool(*settings, "topics", "--entity-name", topic):
        raise Failed("--verify has not removed the throttle")
    c.tool(command, "--list", must="No partition reassignments found")
    c.tool("GetOffsetShell", "--topic", topic, must=r"moved:\d:\d+")


def kafka_transactions(c: Cluster) -> None:
    c.tool("TransactionsCommand", "list", must="TransactionalId")
    topic = c.topic("perf")
    arguments = ["--topic", topic, "--num-records", "2000", "--record-size", "100", "--throughput", "-1", "--transactional-id", "java-tx"]
    output = c.java(
        f"{TOOLS}.ProducerPerformance", *arguments, "--transaction-duration-ms", "200", "--producer-props", f"bootstrap.servers={c.bootstrap}"
    )
    if "2000 records sent" not in output:
        raise Failed(output[-500:])
    c.tool("TransactionsCommand", "list", must="java-tx")
    c.tool("TransactionsCommand", "list", "--transactional-id-pattern", "java-[t-z]+", must="java-tx")
    c.tool("TransactionsCommand", "list", "--transactional-id-pattern", "(", status=1)
    c.tool("TransactionsCommand", "describe", "--transactional-id", "java-tx", must="CompleteCommit|Empty")
    c.tool("TransactionsCommand", "describe-producers", "--topic", topic, "--partition", "0", must="ProducerId")


def kafka_log_dirs(c: Cluster) -> None:
    c.tool("LogDirsCommand", "--describe", "--broker-list", "1,2,3", must='"broker":3')


def kafka_delete_records(c: Cluster) -> None:
    topic = c.topic("shortened", 1)
    c.tool("ConsoleProducer", "--topic", topic, text="x\n" * 10)
    wish = {"version": 1, "partitions": [{"topic": topic, "partition": 0, "offset": 4}]}
    c.tool("DeleteRecordsCommand", "--offset-json-file", c.file("delete.json", json.dumps(wish)), must="low_watermark: 4")


def kafka_leader_election(c: Cluster) -> None:
    c.tool("LeaderElectionCommand", "--election-type", "preferred", "--all-topic-partitions")


def kafka_metadata_quorum(c: Cluster) -> None:
    c.tool("MetadataQuorumCommand", "describe", "--status", must=r"CurrentVoters:\s+\[.*1.*2.*3")
    c.tool("MetadataQuorumCommand", "describe", "--replication", must="Leader")


def kafka_broker_api_versions(c: Cluster) -> None:
    c.tool("BrokerApiVersionsCommand", must=r"Produce\(0\)")


def kafka_cluster(c: Cluster) -> None:
    for command, must in (("list-endpoints", "127.0.0.1"), ("cluster-id", "Cluster ID")):
        output = c.java(f"{TOOLS}.ClusterTool", command, "--bootstrap-server", c.bootstrap)
        if must not in output:
            raise Failed(f"{must!r} is missing in: {output.strip()[-700:]}")


def kafka_features(c: Cluster) -> None:
    c.tool("FeatureCommand", "describe", must=r"metadata.version.*FinalizedVersionLevel: 4\.4")
    c.tool("FeatureCommand", "upgrade", "--feature", "metadata.version=33", must="metadata.version was upgraded")
    c.tool("FeatureCommand", "disable", "--feature", "transaction.version", status=1, must="cannot be lowered")


def kafka_configs_of_groups_and_loggers(c: Cluster) -> None:
    for kind, name, setting in (("groups", "billing", "share.auto.offset.reset=earliest"), ("broker-loggers", "2", "chronik_raft=WARN")):
        command = ("ConfigCommand", "--entity-type", kind, "--entity-name", name)
        c.tool(*command, "--alter", "--add-config", setting, must="Completed updating")
        c.tool(*command, "--describe", must=setting)
        c.tool(*command, "--alter", "--delete-config", setting.partition("=")[0], must="Completed updating")


def nearest_replica_with_metrics(c: Cluster) -> None:
    c.tool("ClientMetricsCommand", "--alter", "--name", "near", "--metrics", "org.apache.kafka.", "--interval", "200", "--match", "client_id=near")
    c.tool("ClientMetricsCommand", "--describe", must=r"interval\.ms=200")
    selector = "replica.selector.class=RackAwareReplicaSelector"
    c.tool("ConfigCommand", "--alter", "--entity-type", "brokers", "--entity-default", "--add-config", selector)
    assert "DONE" in c.java(str(HERE / "NearestReplica.java"), c.bootstrap, seconds=180)
    pages = "".join(node.get("/metrics")[1] for node in c.processes.nodes.values())
    for metric in ("producer.record.send.total", "consumer.fetch.manager.records.consumed.total"):
        assert re.search(rf'chronik_client_counter_total.*client_id="near".*{metric}".* [1-9]', pages), f"{metric} was not pushed"
    c.tool("ClientMetricsCommand", "--delete", "--name", "near", must="Deleted")


def client_compatibility_test(c: Cluster) -> None:
    """ACLs are off in this cluster, but the tool counts SECURITY_DISABLED as support."""
    flags = ["--expect-record-too-large-exception", "False", "--num-cluster-nodes", "3"]
    for name in ("offsets-for-times", "cluster-id", "create-topics", "describe-acls", "describe-configs", "idempotent-producer"):
        flags += [f"--{name}-supported", "True"]
    c.tool("ClientCompatibilityTest", "--topic", c.topic("compatible", 1), *flags)


def streams_word_count(c: Cluster) -> None:
    """The second run has no local state: it restores the counts from the compacted changelog, and continues with them."""
    lines = ["all streams lead to kafka", "hello kafka streams", "join kafka summit"] * 50
    words = Counter(" ".join(lines).encode().split())
    c.topic("words", 2)
    c.topic("counts", 2)

    def records(topic: str) -> list[tuple[bytes | None, bytes | None]]:
        return [(key, value) for partition in range(2) for _, key, value in read_partition(c.bootstrap, topic, partition)]

    for run in (1, 2):
        c.tool("ConsoleProducer", "--topic", "words", text="\n".join(lines))
        expected = {word: b"%d" % (run * count) for word, count in words.items()}
        arguments = [str(HERE / "WordCount.java"), c.bootstrap, "words", "counts", str(c.folder / f"state-{run}")]
        with subprocess.Popen([*JAVA, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as streams:
            wait_until(f"the counts of run {run}", lambda expected=expected: dict(records("counts")) == expected, 240)
            output = streams.communicate(timeout=60)[0]
        if "DONE" not in output:
            raise Failed(output[-700:])
        wait_until("one record for each word in the changelog", lambda: len(records("word-count-counts-changelog")) == len(words), 120)


def schema_registry(c: Cluster) -> None:
    """As Karapace does: the whole state is in one compacted partition, and a reader is ready when it has read it from offset 0 to the end."""
    settings = [f"--config={one}" for one in ("cleanup.policy=compact", "segment.ms=1000", "min.cleanable.dirty.ratio=0.01")]
    c.tool("TopicCommand", "--create", "--topic", "_schemas", "--partitions", "1", "--replication-factor", "3", *settings)
    changes = [(f"subject-{number % 20}", "null" if number % 7 == 0 else f"schema-{number}") for number in range(500)]
    reading = ["--property=parse.key=true", "--property=null.marker=null", "--compression-codec=lz4"]
    c.tool("ConsoleProducer", "--topic", "_schemas", *reading, text="".join(f"{key}\t{value}\n" for key, value in changes))
    wait_until("the compaction", lambda: len(read_partition(c.bootstrap, "_schemas", 0)) == 20, 120)
    c.tool("GetOffsetShell", "--topic", "_schemas", must="_schemas:0:500")
    command = ["--topic=_schemas", "--partition=0", "--offset=0", "--max-messages=20", "--property=print.key=true", "--property=print.offset=true"]
    newest = "".join(f"Offset:{offset}\t{key}\t{value}\n" for offset, (key, value) in enumerate(changes) if offset >= 480)
    c.tool(f"{TOOLS}.consumer.ConsoleConsumer", *command, must=newest)


def quick_transactions(c: Cluster) -> None:
    """The Java producer must survive commits and aborts without a pause. A reader must see only committed records."""
    rounds = 100
    c.topic("quick", 1)
    output = c.java(str(HERE / "QuickTransactions.java"), c.bootstrap, "quick", str(rounds), seconds=120)
    if "DONE" not in output:
        raise Failed(output[-700:])
    command = ["--topic", "quick", "--from-beginning", "--isolation-level", "read_committed", "--timeout-ms", "10000"]
    seen = [line for line in c.tool(f"{TOOLS}.consumer.ConsoleConsumer", *command, status=None).splitlines() if line.startswith(("comm", "abort"))]
    late = {int(number) for number in re.findall(r"(?m)^LATE (\d+)$", output)}
    expected = []
    for number in range(rounds):
        if number - 1 in late:  # the client has put this record into the next transaction
            expected.append(f"aborted {number - 1}")
        expected.append(f"committed {number}")
    if seen != expected:
        raise Failed(f"a read_committed consumer saw {len(seen)} of {len(expected)} records: {seen[:3]} …")


class JavaProducer:
    """Implements `tests.integration.support.surviving.SurvivingProducer`, with the epoch bump of KIP-890."""

    fatal_steps: frozenset[str] = frozenset()

    def __init__(self, bootstrap: str, transactional_id: str | None) -> None:
        command = [*JAVA, str(HERE / "SurvivingProducer.java"), bootstrap, *filter(None, [transactional_id])]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        if transactional_id:
            self._ask("init")

    def begin(self) -> None:
        self._ask("begin")

    def send(self, topic: str, value: bytes) -> None:
        self._ask(f"send {topic} {value.decode()}")

    def send_offset(self, group: str, topic: str, offset: int) -> None:
        self._ask(f"offset {group} {topic} {offset}")

    def commit(self) -> None:
        self._ask("commit")

    def abort(self) -> None:
        self._ask("abort")

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def _ask(self, command: str) -> None:
        print(command, file=self._process.stdin, flush=True)
        answers = (line for line in self._process.stdout or () if line.startswith(("OK", "FAILED")))
        answer = next(answers, "the program has ended").strip()
        if answer != "OK":
            raise ClientFailedError(answer)


def running_producers(c: Cluster) -> None:
    """Java's producers must outlive random restarts, restores and forced recoveries of a node of their own."""
    try:
        run_history(c.folder / "history", seed=1, nodes=1, events=12, kinds=[JavaProducer])
    except (AssertionError, ClientFailedError) as error:
        raise Failed("".join(traceback.format_exception(error))) from None


CHECKS: dict[str, Callable[[Cluster], None]] = {
    "definitions of messages": lambda c: definitions.compare(JARS),
    "kafka-topics": kafka_topics,
    "kafka-configs": kafka_configs,
    "kafka-configs for users, and logins": kafka_users,
    "kafka-console-producer and -consumer": kafka_console,
    "kafka-get-offsets": kafka_get_offsets,
    "kafka-producer-perf-test": kafka_producer_perf_test,
    "kafka-consumer-perf-test": kafka_consumer_perf_test,
    "kafka-verifiable-producer and -consumer": kafka_verifiable,
    "kafka-consumer-groups": kafka_consumer_groups,
    "kafka-reassign-partitions": kafka_reassign_partitions,
    "kafka-log-dirs": kafka_log_dirs,
    "kafka-delete-records": kafka_delete_records,
    "kafka-leader-election": kafka_leader_election,
    "kafka-metadata-quorum": kafka_metadata_quorum,
    "kafka-broker-api-versions": kafka_broker_api_versions,
    "kafka-cluster": kafka_cluster,
    "kafka-configs for groups and loggers": kafka_configs_of_groups_and_loggers,
    "nearest replica, and kafka-client-metrics": nearest_replica_with_metrics,
    "kafka-features": kafka_features,
    "ClientCompatibilityTest": client_compatibility_test,
    "kafka-transactions": kafka_transactions,
    "quick transactions": quick_transactions,
    "running producers": running_producers,
    "Kafka Streams word count, exactly_once_v2, across compaction": streams_word_count,
    "schema registry, across compaction": schema_registry,
}


def in_racks(directory: Path) -> ProcessCluster:
    processes = ProcessCluster(directory, 3)
    for node in processes.nodes.values():
        node.environment["CHRONIK_KAFKA__BROKER_RACK"] = f"rack-{node.node}"
    return processes


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.conformance.java", description="Run Kafka's own tools against our cluster.")
    parser.add_argument("tools", nargs="*", help="parts of names of the checks to run; default all")
    options = parser.parse_args()
    missing = [name for name in ("java", "mvn") if shutil.which(name) is None]
    if missing:
        print(f"SKIPPED: {' and '.join(missing)} not found; Kafka's own tools were not run")
        return 0
    fetch()
    chosen = {name: check for name, check in CHECKS.items() if not options.tools or any(part in name for part in options.tools)}
    failed = 0
    with tempfile.TemporaryDirectory(prefix="conformance-java-") as directory, in_racks(Path(directory) / "cluster") as processes:
        cluster = Cluster(processes, Path(directory))
        for name, check in chosen.items():
            try:
                check(cluster)
                print(f"passed  {name}", flush=True)
            except (Failed, AssertionError) as error:
                failed += 1
                print(f"FAILED  {name}: {error}\n{processes.log_tails(10)}", flush=True)
        surprises = processes.surprises()
    for line in surprises:
        print(f"in the log of {line}")
    print(f"{len(chosen) - failed} passed, {failed} failed")
    return int(failed > 0 or bool(surprises))


if __name__ == "__main__":
    sys.exit(main())
