"""Three nodes of `chronik-server` with default settings: fsync on a majority before every acknowledgement."""

from __future__ import annotations

import json
import os
import platform
from collections.abc import Mapping, Sequence

import chronik
from benchmarks.processes import Children
from benchmarks.systems.processes import ProcessSystem


class Chronik(ProcessSystem):
    name = "chronik"
    ports_per_node = 4  # Kafka, Raft, admin, Kafka with TLS

    def prepare(self) -> None:
        """Nothing to prepare: a node starts with an empty directory."""

    def command(self, node: int) -> list[str]:
        return [*chronik.program(), "start"]

    def environment(self, node: int) -> Mapping[str, str]:
        kafka, raft, admin, tls = self.ports[node]
        settings = dict(self.settings)
        if self.key_store:
            listeners = f"PLAINTEXT://127.0.0.1:{kafka},SSL://127.0.0.1:{tls}"
            settings |= {"listeners": listeners, "advertised.listeners": listeners, "ssl.keystore.location": str(self.key_store)}
        seeds = [f"{other}@{self.peer_address(ports[1])}" for other, ports in self.ports.items()]
        return {
            "CHRONIK_NODE_ID": str(node),
            "CHRONIK_KAFKA_PORT": str(kafka),
            "CHRONIK_ADMIN_PORT": str(admin),
            "CHRONIK_NODE_ADDR": f"127.0.0.1:{raft}",
            **({"CHRONIK_ADVERTISED_NODE_ADDR": self.peer_address(raft)} if self.proxy else {}),
            "CHRONIK_DATA_DIR": str(self.node_directory(node) / "data"),
            "CHRONIK_ADVERTISED_HOST": "127.0.0.1",
            "CHRONIK_CLUSTER_ENABLED": "true",
            "CHRONIK_SEED_NODES": json.dumps(seeds),
            "CHRONIK_KAFKA__DEFAULT_REPLICATION_FACTOR": str(min(3, self.nodes)),
            "PYTHONDONTWRITEBYTECODE": "",  # cache bytecode, as ordinary installations do
            **{f"CHRONIK_KAFKA__{name.upper().replace('.', '_')}": value for name, value in settings.items()},
            **({"CHRONIK_KAFKA_SETUP": "true"} if self.key_store else {}),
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

    def command(self, node: int) -> list[str]:
        return [*self._program, "start"]
