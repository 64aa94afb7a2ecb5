"""Helper process between a test run and its nodes: `python -m chronik testing`, started by `chronik.testing` only.

It reads one JSON request per line from its standard input, a pipe, and responds in order. When the test process ends, even by SIGKILL, it removes
all processes and files that it has created. It detects that end by the call `exit`, when the pipe is closed, or when its parent process changes.
"""

from __future__ import annotations

import json
import os
import signal
import stat
import sys
import tempfile
import time
import traceback
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from shutil import rmtree
from typing import Any, NoReturn

from chronik import _processes as processes
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.records.reader import Record
from cli.config import ConfigError, nearest
from cli.exits import Exit
from cli.testing.access import add_acls, client_access, create_users
from cli.testing.clusters import READY_S, Cluster, ClusterError, Node, UnknownTopicError
from cli.testing.faults import METADATA
from cli.testing.groups import configure_group, group_assignment, group_lag
from cli.testing.layout import Options
from cli.testing.topics import Topics
from wal import system

PARENT_CHECK_S = 1.0
PREFIX = "chronik-testing-"


class Helper:
    """Clusters of one test process. The test process can call all public methods; arguments and results are JSON."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._clusters: dict[int, Cluster] = {}
        self._made = 0
        self._stopped: list[Cluster] = []
        self._single_starts = 0
        self._spare: Cluster | None = None

    def start(self, cluster: int, options: Mapping[str, Any]) -> dict[str, Any]:
        """`cluster`: its number in later calls. The test process chooses it, so that it can stop a cluster whose start it has interrupted."""
        wanted = Options(**options)
        if wanted.nodes > 1:
            import raft.transport.network  # noqa: F401 - import it once here instead of in each node
        ordinary = wanted == Options()
        self._single_starts += ordinary
        if ordinary and self._spare is not None:
            started, self._spare = self._spare, None
        else:
            started = self._fork(wanted)
        try:
            for node in started.nodes.values():
                node.receive(READY_S)
            create_users(started)
        except BaseException:
            started.remove()
            raise
        self._clusters[cluster] = started
        layout = started.layout
        return {
            "bootstrap_servers": ",".join(one.kafka_address for one in layout.nodes),
            "schema_registry_url": ",".join(one.registry_url for one in layout.nodes),
            "rest_proxy_urls": [one.rest_proxy_url for one in layout.nodes],
            "ca_file": None if layout.certificates is None else str(layout.certificates.ca_file),
            "warnings": layout.warnings,
        }

    def _fork(self, options: Options) -> Cluster:
        self._made += 1
        cluster = Cluster(self._made, self._directory, options)
        try:
            for node in cluster.nodes.values():
                cluster.fork(node)
        except BaseException:
            cluster.remove()
            raise
        return cluster

    def stop(self, cluster: int) -> None:
        """Kill the nodes. `tidy` removes their data."""
        found = self._clusters.pop(cluster, None)
        if found is None:
            return  # its start has failed
        found.kill()
        self._stopped.append(found)
        if found.layout.options.port is not None or found.layout.options.settings:
            self.tidy()  # the test may need a port that it has named

    def tidy(self) -> None:
        """Run work that no test needs to wait for: remove stopped clusters and, after two single nodes, start a third in advance."""
        while self._stopped:
            self._stopped.pop().remove()
        if self._single_starts > 1 and self._spare is None:
            self._spare = self._fork(Options())

    def ping(self) -> None:
        """Its response shows that all earlier requests are done."""

    def remove_all(self) -> None:
        for cluster in (*self._clusters.values(), *self._stopped, *([self._spare] if self._spare is not None else [])):
            cluster.remove()

    # Nodes

    def kill(self, cluster: int, node: int | None, leader_of: list[Any] | None) -> int:
        found = self._node(cluster, node, leader_of)
        found.kill()
        return found.node_id

    def pause(self, cluster: int, node: int | None, leader_of: list[Any] | None) -> int:
        found = self._node(cluster, node, leader_of)
        if not found.running:
            raise ClusterError(f"node {found.node_id} is not running; start it with restart()")
        found.pause()
        return found.node_id

    def resume(self, cluster: int, node: int | None) -> None:
        """Resume a node, or all paused nodes."""
        for found in self._clusters[cluster].nodes.values():
            if node in (None, found.node_id):
                found.resume()
        self._clusters[cluster].send_faults()

    def restart(self, cluster: int, node: int | None) -> None:
        """Restart a node. Without a number: all nodes that are down, or the whole cluster when none is."""
        of = self._clusters[cluster]
        wanted = [self._node(cluster, node, None)] if node is not None else [one for one in of.nodes.values() if not one.running]
        wanted = wanted or list(of.nodes.values())
        for one in wanted:
            one.terminate()
        of.start(wanted)

    def _node(self, cluster: int, node: int | None, leader_of: list[Any] | None) -> Node:
        of = self._clusters[cluster]
        if leader_of is not None:
            return Topics(of).leader(*leader_of)
        if node is None and len(of.nodes) > 1:
            raise ClusterError(f"the cluster has {len(of.nodes)} nodes; choose one with node=1 or leader_of=('topic', 0)")
        if node is not None and node not in of.nodes:
            raise ClusterError(f"there is no node {node}; the cluster has nodes 1 to {len(of.nodes)}")
        return of.nodes[node or 1]

    # Faults

    def fail(self, cluster: int, api: str, times: int | None, error: str = "", delay_ms: int = 0, lose_answer: bool = False) -> int:
        """Inject a fault; returns its number."""
        key = _key_of(api)
        if error and error not in ErrorCode.__members__:
            raise ClusterError(f"unknown error {error!r}{nearest(error, ErrorCode.__members__)}")
        if key == METADATA and lose_answer:
            raise ClusterError("clients retry Metadata until they receive it; use drop_connections() to make them reconnect")
        code = ErrorCode[error] if error else ErrorCode.NONE
        return self._clusters[cluster].add_fault({"key": key, "times": times, "error": code, "delay_ms": delay_ms, "lose_answer": lose_answer})

    def end_fault(self, cluster: int, fault: int) -> None:
        self._clusters[cluster].end_fault(fault)

    def end_faults(self, cluster: int) -> None:
        self._clusters[cluster].end_faults()

    def hits(self, cluster: int, fault: int) -> int:
        return self._clusters[cluster].hits(fault)

    def drop_connections(self, cluster: int) -> int:
        return sum(node.request(drop_connections=True)["dropped"] for node in list(self._clusters[cluster].running()))

    def disk_full(self, cluster: int, node: int | None) -> None:
        """Let no file grow, and return when the nodes refuse records."""
        of = self._clusters[cluster]
        nodes = list(of.nodes.values()) if node is None else [self._node(cluster, node, None)]
        of.fail_disk(nodes, free_bytes=0)
        for one in set(of.running()).intersection(nodes):
            one.request(disk_full=True)

    # Data

    def create_topic(self, cluster: int, name: str, partitions: int, replication_factor: int, config: Mapping[str, str]) -> None:
        Topics(self._clusters[cluster]).create(name, partitions, replication_factor, config)

    def delete_topic(self, cluster: int, name: str) -> None:
        Topics(self._clusters[cluster]).delete(name)

    def records(self, cluster: int, topic: str, partition: int | None) -> list[Any]:
        """[partition, offset, timestamp, key, value, [[header, value], …]] of each record."""
        return [
            [index, one.offset, one.timestamp, _text(one.key), _text(one.value), [[name, _text(content)] for name, content in one.headers]]
            for index, one in Topics(self._clusters[cluster]).records(topic, partition)
        ]

    def source(self, cluster: int, method: str, arguments: list[Any]) -> dict[str, Any]:
        from cli.testing.sql import serve  # slow to import

        return serve(self._clusters[cluster], method, arguments)

    def produce(
        self,
        cluster: int,
        topic: str,
        key: Mapping[str, Any],
        values: Mapping[str, Any],
        headers: Iterable[Any],
        timestamp: int | None,
        partition: int | None,
        partitioner: str,
    ) -> int:
        """Append one record for each value; returns the offset of the first. `key`, `values`: see `chronik.testing.records`."""
        of = self._clusters[cluster]
        (encoded_key,) = _encoded(of, f"{topic}-key", key)
        pairs = [(name, _bytes(content)) for name, content in headers]
        if timestamp is None:
            timestamp = time.time_ns() // 1_000_000
        records = [Record(0, timestamp, encoded_key, value, pairs) for value in _encoded(of, f"{topic}-value", values)]
        if partition is None:
            partition = Topics(of).partition_of(topic, encoded_key, partitioner)
        return Topics(of).produce(topic, partition, records)

    def committed(self, cluster: int, group: str, topic: str) -> list[list[int]]:
        """Committed offsets of a consumer group, each [partition, offset]."""
        return [[partition, offset] for partition, offset in Topics(self._clusters[cluster]).committed(group, topic).items()]

    def configure_group(self, cluster: int, group: str, config: dict[str, str]) -> None:
        configure_group(self._clusters[cluster], group, config)

    def lag(self, cluster: int, group: str) -> int | None:
        return group_lag(self._clusters[cluster], group)

    def assignment(self, cluster: int, group: str) -> dict[str, Any]:
        return group_assignment(self._clusters[cluster], group)

    def access(self, cluster: int, user: str | None) -> dict[str, Any]:
        return client_access(self._clusters[cluster], user)

    def add_acls(self, cluster: int, user: str, operations: list[str], resources: Mapping[str, str], prefix: bool, allow: bool) -> None:
        add_acls(self._clusters[cluster], user, operations, resources, prefix, allow)

    def log(self, cluster: int, node: int) -> str:
        return self._node(cluster, node, None).log.read_text("utf-8", errors="replace")


def _text(data: bytes | None) -> str | None:
    return None if data is None else b64encode(data).decode()


def _bytes(text: str | None) -> bytes | None:
    return None if text is None else b64decode(text)


def _encoded(cluster: Cluster, subject: str, data: Mapping[str, Any]) -> list[bytes | None]:
    if data["schema"] is None:
        return [_bytes(item) for item in data["items"]]
    from cli.testing import schemas  # slow to import

    return schemas.encode(cluster, subject, data["schema"], data["items"])


def _key_of(api: str) -> int:
    names = {info.name: key for key, info in APIS.items()}
    if api not in names:
        raise ClusterError(f"unknown API {api!r}{nearest(api, names)}; docs/reference/kafka-apis.md lists all APIs")
    return names[api]


def serve() -> int:
    """Serve requests until the test process ends. Returns the exit code."""
    if not stat.S_ISFIFO(os.fstat(sys.stdin.fileno()).st_mode):
        print("error: this command is started by chronik.testing only; use the pytest fixture kafka", file=sys.stderr)
        return Exit.USAGE
    parent = os.getppid()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the test process handles Ctrl-C and then ends this process
    signal.signal(signal.SIGTERM, _end)
    directory, lock = _make_directory()
    helper = Helper(directory)
    try:
        _send({"directory": str(directory)})
        _answer_all(parent, helper)
    except ConnectionError:
        pass  # the test process has ended
    finally:
        helper.remove_all()
        os.close(lock)
        rmtree(directory, ignore_errors=True)
    return Exit.OK


def _make_directory() -> tuple[Path, int]:
    """Create this helper's data directory, and remove those of helpers that were killed. Also returns the descriptor of its lock."""
    for found in Path(tempfile.gettempdir()).glob(f"{PREFIX}*/lock"):
        try:
            with found.open("rb") as file:
                system.lock(file.fileno())
            rmtree(found.parent, ignore_errors=True)
        except OSError:
            pass  # in use, or being removed by another helper
    directory = Path(tempfile.mkdtemp(prefix=PREFIX))
    unnamed = directory / "new"
    lock = system.open_file(str(unnamed), os.O_CREAT | os.O_RDWR, 0o600)
    system.lock(lock)
    unnamed.rename(directory / "lock")  # rename after locking, so that no other helper finds it unlocked
    return directory, lock


def _end(*_: object) -> NoReturn:
    sys.exit(Exit.OK)


def _send(message: Mapping[str, Any]) -> None:
    try:
        print("\n" + json.dumps(message), flush=True)  # an interrupted reader may have lost the end of the last line
    except OSError as error:
        raise BrokenPipeError from error  # Windows has other errors for it


def _answer_all(parent: int, helper: Helper) -> None:
    calls: dict[str, Callable[..., Any]] = {name: getattr(helper, name) for name in dir(helper) if not name.startswith("_")}
    received = bytearray()
    while True:
        if not processes.wait_for_input(PARENT_CHECK_S):
            if os.getppid() != parent:
                return  # the test process was killed, and a fork of it still holds the pipe
            continue
        data = os.read(sys.stdin.fileno(), 1 << 20)
        if not data:
            return
        received += data
        if b"\n" not in data:
            continue
        *lines, received = received.split(b"\n")
        for line in lines:
            try:
                request = json.loads(line)
            except ValueError:
                continue  # the test process was interrupted while it sent this
            if request["call"] == "exit":
                return
            try:
                answer = {"result": calls[request["call"]](**request["with"])}
            except (ClusterError, ConfigError, OSError) as error:
                answer = {"error": str(error), "unknown_topic": isinstance(error, UnknownTopicError)}
            except Exception:  # noqa: BLE001 - a wrong argument must not end the clusters of other tests
                answer = {"error": f"{request['call']} has failed; are its arguments right?\n{traceback.format_exc(-3)}", "unknown_topic": False}
            _send({"id": request["id"], **answer})
            helper.tidy()
