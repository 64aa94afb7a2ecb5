"""`python -m tests.conformance.wide`: Java, librdkafka and kafka-python each read 1,000 mostly quiet partitions while nodes are killed.

Each must read every acknowledged record once, and in the order of its partition. Needs `java` and `mvn`, or says so.
"""

import argparse
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from tests.conformance.java import JAVA, TOOLS, fetch
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

TOPIC = "wide"
PARTITIONS = 1000
RECORDS_PER_S = 50
CALM_S = 5
START_S = 300
LIBRDKAFKA = f"""
import sys
from confluent_kafka import Consumer
consumer = Consumer({{"bootstrap.servers": sys.argv[1], "group.id": "librdkafka", "auto.offset.reset": "earliest", "log_level": 0}})
consumer.subscribe(["{TOPIC}"])
while True:
    message = consumer.poll(1)
    if message is not None and not message.error():
        print(message.value().decode(), flush=True)
"""
KAFKA_PYTHON = f"""
import sys
from kafka import KafkaConsumer
for record in KafkaConsumer("{TOPIC}", bootstrap_servers=sys.argv[1].split(","), auto_offset_reset="earliest"):
    print(record.value.decode(), flush=True)
"""


class Writer:
    """Writes records whose values are their partition and their number in it. `acknowledged`: those values."""

    def __init__(self, bootstrap):
        self.producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "log_level": 0})
        self.acknowledged = []
        self.errors = []
        self.counts = [0] * PARTITIONS
        self.random = random.Random(1)

    def write(self, partition):
        self.producer.produce(TOPIC, f"{partition} {self.counts[partition]}", partition=partition, on_delivery=self._note)
        self.counts[partition] += 1

    def _note(self, error, message):
        if error:
            self.errors.append(f"the producer: {error}")
        else:
            self.acknowledged.append(message.value().decode())

    def write_for(self, seconds):
        for _ in range(seconds * RECORDS_PER_S):
            self.write(self.random.randrange(PARTITIONS))
            self.producer.poll(0)
            time.sleep(1 / RECORDS_PER_S)


def commands(bootstrap):
    console = [*JAVA, f"{TOOLS}.consumer.ConsoleConsumer", "--bootstrap-server", bootstrap, "--topic", TOPIC, "--from-beginning"]
    return {
        "Java": console,
        "librdkafka": [sys.executable, "-c", LIBRDKAFKA, bootstrap],
        "kafka-python": [sys.executable, "-c", KAFKA_PYTHON, bootstrap],
    }


def values_in(path):
    return [line for line in path.read_text().splitlines() if line.replace(" ", "").isdigit()]


def by_partition(values):
    """Sort the values by their partitions, and keep the order within each."""
    return sorted(values, key=lambda value: int(value.split()[0]))


def wait_for_readers(writer, outputs):
    writer.producer.flush(START_S)
    for name, path in outputs.items():
        wait_until(f"{name} has read everything", lambda path=path: set(values_in(path)) >= set(writer.acknowledged), START_S)


def run(cluster, directory, kills):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3)], operation_timeout=WAIT_S, request_timeout=WAIT_S)[TOPIC].result()
    writer = Writer(cluster.bootstrap)
    outputs = {name: directory / f"{name}.out" for name in commands("")}
    with ExitStack() as stack:
        for name, command in commands(cluster.bootstrap).items():
            reader = stack.enter_context(subprocess.Popen(command, stdout=stack.enter_context(outputs[name].open("w")), stderr=subprocess.DEVNULL))
            stack.callback(reader.kill)
        writer.write_for(1)
        wait_for_readers(writer, outputs)
        for number in range(kills):
            node = cluster.nodes[1 + number % 3]
            node.kill()
            writer.write_for(CALM_S)
            node.start()
            writer.write_for(CALM_S)
            cluster.wait_ready(START_S)
        for partition in range(PARTITIONS):
            writer.write(partition)
        wait_for_readers(writer, outputs)
    problems = writer.errors
    for name, path in outputs.items():
        print(f"{name}: read {len(values_in(path))} of {len(writer.acknowledged)} records through {kills} kills")
        if by_partition(values_in(path)) != by_partition(writer.acknowledged):
            problems.append(f"{name} has read records twice, or out of order")
    return problems


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=3)
    options = parser.parse_args()
    if not (shutil.which("java") and shutil.which("mvn")):
        print("SKIPPED: needs java and mvn")
        return 0
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that no process is left behind
    fetch()
    with tempfile.TemporaryDirectory(prefix="wide-") as temporary, ProcessCluster(Path(temporary) / "nodes") as cluster:
        problems = run(cluster, Path(temporary), options.kills)
    for text in problems[:20]:
        print(text)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
