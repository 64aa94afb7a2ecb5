"""Three nodes of `chronik-server` with default settings: fsync on a majority before every acknowledgement."""

from __future__ import annotations

import json
import os
import platform
from collections.abc import Mapping, Sequence

import chronik
from tools.harness.children import Children
from tools.harness.systems.processes import ProcessSystem


class Chronik(ProcessSystem):
    """A secured cluster starts from Kafka's `server.properties`, an open one from Chronik's own variables."""

    name = "chronik"
    ports_per_node = 4  # Kafka, Raft, admin, Kafka's listener for brokers

    def prepare(self) -> None:
        if self.security:
            for node in self.ports:
                self.write_properties(node)

    def program(self) -> Sequence[str]:
        return chronik.program()

    def command(self, node: int) -> list[str]:
        options = ["--config", str(self.properties_file(node))] if self.security else []
        return [*self.program(), "start", *options]

    def environment(self, node: int) -> Mapping[str, str]:
        kafka, raft, admin, _ = self.ports[node]
        always = {
            "CHRONIK_ADMIN_PORT": str(admin),
            "PYTHONDONTWRITEBYTECODE": "",  # cache bytecode, as ordinary installations do
        }
        if self.security:
            return always
        seeds = [f"{other}@{self.peer_address(ports[1])}" for other, ports in self.ports.items()]
        return {
            **always,
            "CHRONIK_NODE_ID": str(node),
            "CHRONIK_KAFKA_PORT": str(kafka),
            "CHRONIK_NODE_ADDR": f"127.0.0.1:{raft}",
            **({"CHRONIK_ADVERTISED_NODE_ADDR": self.peer_address(raft)} if self.proxy else {}),
            "CHRONIK_DATA_DIR": str(self.node_directory(node) / "data"),
            "CHRONIK_ADVERTISED_HOST": "127.0.0.1",
            "CHRONIK_CLUSTER_ENABLED": "true",
            "CHRONIK_SEED_NODES": json.dumps(seeds),
            "CHRONIK_KAFKA__DEFAULT_REPLICATION_FACTOR": str(min(3, self.nodes)),
            **{f"CHRONIK_KAFKA__{name.upper().replace('.', '_')}": value for name, value in self.settings.items()},
        }

    def about(self) -> dict[str, str]:
        commit = os.environ.get("BENCH_COMMIT", "")
        return {
            "version": chronik.__version__,
            "python": platform.python_version(),
            "durability": "fsync on a majority",
            **({"commit": commit} if commit else {}),
        }


class OtherVersion(Chronik):
    """`program`: command line of its `chronik-server`."""

    name = "other"

    def __init__(self, children: Children, program: Sequence[str]) -> None:
        super().__init__(children)
        self._program = program

    def program(self) -> Sequence[str]:
        return self._program
