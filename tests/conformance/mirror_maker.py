"""`python -m tests.conformance.mirror_maker`: MirrorMaker 2 copies a topic between two Chronik clusters while their leaders change.

Its consumer must get no error, and each record must arrive once and in order. Needs `java` and `mvn`, or says so.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from tests.chaos.history import check
from tests.chaos.run import TOPIC, Load, read_final
from tests.conformance.java import HERE, JARS
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until
from tools.harness import jars

MIRROR_JARS = JARS.with_name("mirror-maker-4.3.2")
PARTITIONS = 12
RECORDS_PER_S = 500
START_S = 300
BROKERS = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
PROPERTIES = """
clusters = source, target
source.bootstrap.servers = {source}
target.bootstrap.servers = {target}
source->target.enabled = true
source->target.topics = {topic}
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
replication.factor = 3
emit.heartbeats.enabled = false
offset.storage.partitions = 1
status.storage.partitions = 1
target.producer.enable.idempotence = true
"""
ERROR = re.compile(r"(?m)^.*(?:\] ERROR |CorrelationIdMismatch|Failure during poll).*")
"""MirrorMaker logs some exceptions of its consumer only as warnings."""


@contextlib.contextmanager
def mirror_maker(source: ProcessCluster, target: ProcessCluster, log: Path) -> Iterator[subprocess.Popen[bytes]]:
    properties = log.with_suffix(".properties")
    properties.write_text(PROPERTIES.format(source=source.bootstrap, target=target.bootstrap, topic=TOPIC))
    java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{MIRROR_JARS}/*"]
    with log.open("w") as file:
        process = subprocess.Popen([*java, "org.apache.kafka.connect.mirror.MirrorMaker", str(properties)], stdout=file, stderr=file)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def change_leaders(cluster: ProcessCluster, by_kill: bool) -> None:
    """Take all partitions of the topic from the node that leads the first one."""
    leader = cluster.wait_leader(TOPIC)
    if by_kill:
        cluster.nodes[leader].kill()
        cluster.wait_taken_over(leader)
        cluster.nodes[leader].start()
        cluster.wait_ready()
        return
    successor = cluster.nodes[leader % len(cluster.nodes) + 1]
    for partition in range(PARTITIONS):
        if cluster.partition_leader(TOPIC, partition) == leader:
            move = {"topic": TOPIC, "partition": partition, "target_node_id": successor.node}
            wait_until("a transfer", lambda move=move: successor.post("/admin/cluster/transfer-leader", **move)[0] == 200)


def has_records_everywhere(cluster: ProcessCluster) -> bool:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    ends = admin.list_offsets({TopicPartition(TOPIC, partition): OffsetSpec.latest() for partition in range(PARTITIONS)})
    return all(end.result(WAIT_S).offset > 0 for end in ends.values())


def values_of(cluster: ProcessCluster) -> dict[int, list[bytes]]:
    """Read the topic when its writers have stopped. Under load, its partitions are seldom all at their ends at once."""
    return {partition: [value for _, value in records] for partition, records in read_final(cluster.bootstrap, PARTITIONS).items()}


def copy(source: ProcessCluster, target: ProcessCluster, changes: int, log: Path) -> list[str]:
    """Copy under load through the changes of leader, and return what went wrong."""
    for cluster in (source, target):
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
        admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])[TOPIC].result(WAIT_S)
    load = Load(source.bootstrap, PARTITIONS, RECORDS_PER_S)
    producing = threading.Thread(target=load.run, daemon=True)
    producing.start()
    with mirror_maker(source, target, log) as process:
        wait_until("the first copied records", lambda: process.poll() is not None or has_records_everywhere(target), START_S)
        assert process.poll() is None, f"MirrorMaker has ended: {log.read_text()[-2000:]}"
        for change in range(1, changes + 1):
            change_leaders(source, by_kill=change % 5 == 0)
            change_leaders(target, by_kill=change % 10 == 3)
            print(f"change {change}/{changes}: {load.acknowledged()} records in the source", flush=True)
            time.sleep(1)
        load.stop.set()
        producing.join()
        written = values_of(source)
        with contextlib.suppress(AssertionError):  # the differences are reported below
            wait_until("the last records", lambda: all(values[-1:] == written[partition][-1:] for partition, values in values_of(target).items()))
    copied = values_of(target)
    problems = [f"partition {partition} differs in the copy" for partition in written if copied[partition] != written[partition]]
    for partition, records in read_final(source.bootstrap, PARTITIONS).items():
        load.histories[partition].final = records
        problems += check(load.histories[partition])
    errors = ERROR.findall(log.read_text(errors="replace"))
    print(
        f"{changes} changes of leader in each cluster; {sum(map(len, written.values()))} records in the source, "
        f"{sum(map(len, copied.values()))} in the copy; {len(errors)} errors in MirrorMaker's log"
    )
    return [*errors, *problems, *filter(None, [load.fatal]), *source.surprises(), *target.surprises()]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--changes", type=int, default=20)
    parser.add_argument("--dir", help="keep the data and the logs here")
    options = parser.parse_args()
    if not (shutil.which("java") and shutil.which("mvn")):
        print("SKIPPED: needs java and mvn")
        return 0
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that no process is left behind
    jars.fetch(HERE / "mirror_maker.xml", MIRROR_JARS)
    with tempfile.TemporaryDirectory(prefix="mirror-maker-") as temporary:
        directory = Path(options.dir or temporary)
        with ProcessCluster(directory / "source", environment=BROKERS) as source, ProcessCluster(directory / "target", environment=BROKERS) as target:
            problems = copy(source, target, options.changes, directory / "mirror-maker.log")
    for text in problems[:20]:
        print(text[:400])
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
