"""kafka-python, aiokafka and confluent-kafka with no settings, each on a topic that its producer creates by writing to it.

Not all of these producers are idempotent, so a record may be stored twice.
None that was acknowledged may be missing, in the topic or for its consumer.
"""

import subprocess
import sys
import time
from pathlib import Path

from confluent_kafka import Consumer, TopicPartition

from tests.support.processes import wait_until

LIBRARIES = ("kafka_python", "aiokafka", "confluent_kafka")
PROGRAMS = Path(__file__).with_name("programs.py")
CATCH_UP_S = 120


class Program:
    """A running program of `programs.py`."""

    def __init__(self, name, servers, topic, folder):
        self.name = name
        self._output = folder / f"{name}.out"
        self._log = folder / f"{name}.log"
        with self._output.open("wb") as output, self._log.open("wb") as log:
            self._process = subprocess.Popen([sys.executable, "-P", PROGRAMS, name, servers, topic], stdout=output, stderr=log)

    def values(self):
        """Return the values of all whole lines."""
        assert self._process.poll() is None, f"{self.name} has ended: {self._log.read_text()[-2000:]}"
        return self._output.read_bytes().split(b"\n")[:-1]

    def kill(self):
        self._process.kill()
        self._process.wait()


class DefaultClients:
    """A producer and a consumer of each library. `read_topic(topic)` returns the values that a topic has."""

    def __init__(self, servers, folder, read_topic):
        self._servers = servers
        self._folder = folder
        self._read_topic = read_topic
        self._producers = {}
        self._consumers = {}
        self.acknowledged = {}
        """The number of records of each library, as of the last check."""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for program in (*self._producers.values(), *self._consumers.values()):
            program.kill()

    def start(self):
        """Return when each consumer has committed an offset. Until then, a consumer without settings goes to the end whenever it joins."""
        for library in LIBRARIES:
            self._producers[library] = Program(f"{library}_producer", self._servers, library, self._folder)
        for library, producer in self._producers.items():
            wait_until(f"an acknowledgement for {library}", producer.values)
            self._consumers[library] = Program(f"{library}_consumer", self._servers, library, self._folder)
        for library, consumer in self._consumers.items():
            wait_until(f"a record for {library}", consumer.values)
            wait_until(f"a commit of {library}", lambda library=library: self._has_committed(library))

    def _has_committed(self, library):
        consumer = Consumer({"bootstrap.servers": self._servers, "group.id": library, "log_level": 0})
        try:
            return consumer.committed([TopicPartition(library, 0)], timeout=30)[0].offset >= 0
        finally:
            consumer.close()

    def anomalies(self):
        """Call it when the cluster is healthy again. Each producer must still get acknowledgements."""
        return [f"{library}: {text}" for library in LIBRARIES for text in self._check(library)]

    def _check(self, library):
        producer, consumer = self._producers[library], self._consumers[library]
        count = len(producer.values())
        wait_until(f"a further acknowledgement for {library}", lambda: len(producer.values()) > count, CATCH_UP_S)
        acknowledged = set(producer.values())
        self.acknowledged[library] = len(acknowledged)
        stored = self._read_topic(library)
        if lost := acknowledged - set(stored):
            yield f"{len(lost)} of {len(acknowledged)} acknowledged records are lost, such as {min(lost)}"
        due = acknowledged.intersection(stored[stored.index(consumer.values()[0]) :])
        end_s = time.monotonic() + CATCH_UP_S
        while (missed := due - set(consumer.values())) and time.monotonic() < end_s:
            time.sleep(0.2)
        if missed:
            yield f"the consumer has missed {len(missed)} records, such as {min(missed)}"
