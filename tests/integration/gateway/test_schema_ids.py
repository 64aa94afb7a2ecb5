"""A deserializer keeps running, with its cache of ids, while the registry's schemas are lost in every way and in a seeded order (docs/adr/0157)."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from random import Random

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext

from tests.integration.support.commands import ctl
from tests.support import forks
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster
from tests.unit.gateway.registry.harness import record, text
from tools.harness.ports import free_base

pytestmark = [pytest.mark.slow, pytest.mark.area("backup")]

SEEDS = [int(seed) for seed in os.environ.get("SEEDS", "1").split()]
CONTEXT = SerializationContext("orders", "value")


class Registry:
    """A single node, and the clients of its registry. `issued`: all ids so far."""

    def __init__(self, cluster, port, random):
        self.cluster = cluster
        self.node = cluster.nodes[1]
        self.data = self.node.directory / "data"
        self.random = random
        self.issued = []
        self._settings = {"url": f"http://{self.node.host}:{port}", "timeout": WAIT_S}
        self._deserialize = AvroDeserializer(SchemaRegistryClient(self._settings))
        self._archives = []

    def send(self):
        """A new producer writes a record of a new schema, and the running consumer reads it."""
        field = f"field_{len(self.issued)}"
        serialize = AvroSerializer(SchemaRegistryClient(self._settings), text(record(**{field: ("long", 0)})))
        data = serialize({field: 1999}, CONTEXT)
        schema_id = int.from_bytes(data[1:5])
        assert schema_id not in self.issued
        assert self._deserialize(data, CONTEXT) == {field: 1999}
        self.issued.append(schema_id)

    def archive(self):
        """Copy the directory as a snapshot of the disk does, which the node does not notice."""
        self._archives.append(self.node.directory / f"archive-{len(self._archives)}")
        with frozen(self.node):
            shutil.copytree(self.data, self._archives[-1], ignore=shutil.ignore_patterns("*.sock"))

    def back_up(self):
        ctl(self.cluster, "backup now")

    def go_back(self):
        self._unpack()
        self._start()

    def force_recovery(self):
        self._unpack()
        flags = ("--node-id", "1", "--members", json.dumps({"voters": [1], "learners": []}), "--data-dir", str(self.data), "--yes")
        subprocess.run([*forks.command("chronik-server"), "admin", "force-membership", *flags], check=True, env=forks.environment())
        self._start()

    def restore_cluster(self):
        self.cluster.stop()
        shutil.rmtree(self.data)
        self.node.flags = ["--restore-from", self.node.environment["CHRONIK_REMOTE_URL"], "--take-over"]
        self.cluster.start()
        self.node.flags = []

    def restore_topic(self):
        self.back_up()
        time_ms = time.time_ns() // 1_000_000
        self.send()
        ctl(self.cluster, f"backup restore _schemas --replace --keep-as schemas-{time_ms} --at {time_ms} --yes")

    def delete_topic(self):
        ctl(self.cluster, "topic delete _schemas --yes")

    def _unpack(self):
        self.cluster.stop()
        shutil.rmtree(self.data)
        shutil.copytree(self.random.choice(self._archives), self.data)

    def _start(self):
        self.cluster.start()
        ctl(self.cluster, "remote take-over --yes")


@contextmanager
def frozen(node):
    node.send(signal.SIGSTOP)
    try:
        yield
    finally:
        node.send(signal.SIGCONT)


LOSSES = (Registry.go_back, Registry.force_recovery, Registry.restore_cluster, Registry.restore_topic, Registry.delete_topic)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("first", LOSSES, ids=lambda loss: loss.__name__)
def test_no_id_gets_a_second_meaning(tmp_path, first, seed):
    """Each loss is once the first, because only that one ends the small ids. The first archive and the first backup have no schema at all."""
    port = free_base(range(1))
    environment = {
        "CHRONIK_SCHEMA_REGISTRY_PORT": str(port),
        "CHRONIK_REMOTE_URL": (tmp_path / "bucket").as_uri(),
        "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h",
    }
    random = Random(f"{seed} {first.__name__}")
    with ProcessCluster(tmp_path, 1, environment) as cluster:
        registry = Registry(cluster, port, random)
        registry.archive()
        registry.back_up()
        registry.send()
        if sys.platform == "linux":  # only there can a node prove that its disk has not gone back
            cluster.stop()
            cluster.start()
        registry.send()
        assert registry.issued == [1, 2]
        for loss in (first, random.choice(LOSSES)):
            registry.archive()
            registry.send()
            loss(registry)
            registry.send()
