"""`chronik dev`: runs a cluster as local processes, by default on loopback.

Chooses ports, writes the configuration files, starts the processes and watches them. A node that crashes is reported and stays down, unless --restart
is given. The nodes stop with this process, even if it is killed. One asyncio loop.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import socket
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import BinaryIO

import chronik
from broker.io.container import this_container
from broker.io.machine import lack_of_memory, memory_budget_bytes, memory_bytes, shared_budget_bytes
from chronik import _processes as processes
from cli.config import ConfigError, Settings
from cli.config.keys import KEYS
from cli.config.sources import take_environment
from cli.exits import Exit, StartError, check_port, describe_exit, next_command, shown
from cli.hosts import Hosts
from cli.ports import FIRST_PORT_STEP, PORTS_EACH, outgoing_ports
from cli.signals import handle_other_signals
from cli.testing.ports import Reservation
from wal import system

HOST = "127.0.0.1"
PORT_STEP = 10
NODES_MAX, WORKERS_MAX = 9, 16
STOP_SECONDS = 10.0
READY_SECONDS = 60.0
LOG_SIZE_MAX_BYTES = 16 * 1024 * 1024
RESTART_SECONDS, RESTART_SECONDS_MAX, HEALTHY_SECONDS = 1.0, 30.0, 60.0
UNDECODABLE = re.compile("[\ud800-\udfff]")
"""Python's stand-ins for the bytes of a path that its encoding does not have."""
OPEN_PORTS = (
    "warning: Kafka, schema registry and REST proxy are open on {host}. Unless you have set up logins and ACLs, whoever reaches them can read, write "
    "and delete all topics and schemas, and change settings and users. The admin API, the console and Raft stay on 127.0.0.1."
)
OPEN_IN_CONTAINER = (
    "warning: unless you have set up logins and ACLs, other containers and whoever reaches the published ports can read, write and delete all topics."
)


@dataclass(frozen=True, slots=True)
class DevOptions:
    nodes: int = 3
    kafka_port: int = 9092
    admin_port: int = 8080
    data_dir: Path = Path("chronik-dev")
    output_format: str = "text"
    restart: bool = False
    kafka_settings: Mapping[str, str] = field(default_factory=dict)
    ready_seconds: float = READY_SECONDS
    workers: int = 1
    restore_from: str | None = None
    restore_at: str | None = None
    allow_partial: bool = False
    hosts: Hosts = field(default_factory=Hosts)


@dataclass(frozen=True, slots=True)
class NodePlan:
    """Ports and directory of one node. With several workers, `first_port` begins their own ports."""

    node_id: int
    kafka_port: int
    admin_port: int
    directory: Path
    workers: int = 1
    first_port: int = 0
    registry_port: int = 0
    rest_proxy_port: int = 0
    hosts: Hosts = field(default_factory=Hosts)

    @property
    def kafka_address(self) -> str:
        return self.hosts.address(self.kafka_port)

    @property
    def raft_port(self) -> int:
        return self.kafka_port + 1

    @property
    def api_port(self) -> int:
        """Port of the supervisor of several workers."""
        return self.kafka_port + 2

    @property
    def ports(self) -> list[int]:
        own = [self.kafka_port, self.raft_port, self.admin_port]
        return own if self.workers == 1 else [*own, self.api_port, *range(self.first_port, self.first_port + PORTS_EACH * self.workers)]

    @property
    def registry_url(self) -> str:
        return f"http://{self.hosts.address(self.registry_port)}"

    @property
    def rest_proxy_url(self) -> str:
        return f"http://{self.hosts.address(self.rest_proxy_port)}"

    @property
    def log_path(self) -> Path:
        return self.directory / "node.log"

    @property
    def config_path(self) -> Path:
        return self.directory / "chronik.toml"

    def describe(self, pid: int) -> dict[str, int | str]:
        addresses = {"kafka": self.kafka_address, "raft": f"{HOST}:{self.raft_port}", "admin": f"{HOST}:{self.admin_port}"}
        return {"node_id": self.node_id, "pid": pid, **addresses, "schema_registry": self.registry_url, "rest_proxy": self.rest_proxy_url}


Command = Callable[[NodePlan], Sequence[str]]


def node_command(plan: NodePlan) -> Sequence[str]:
    """The command line of one node."""
    return [*chronik.program(), "start", "--config", str(plan.config_path)]


def make_plans(options: DevOptions) -> list[NodePlan]:
    """Choose ports and directories of all nodes. Raises ConfigError when the options do not allow it."""
    if not 1 <= options.nodes <= NODES_MAX:
        raise ConfigError([f"--nodes is {options.nodes}, but must be from 1 to {NODES_MAX}"])
    if not 1 <= options.workers <= WORKERS_MAX:
        raise ConfigError([f"--workers is {options.workers}, but must be from 1 to {WORKERS_MAX}"])
    if options.workers > 1 and not system.LINUX:
        raise ConfigError([f"--workers is {options.workers}, but workers need Linux; leave it out, and choose more nodes with --nodes"])
    root = options.data_dir.absolute()
    if UNDECODABLE.search(str(root)):
        raise ConfigError([f"the path {str(root)!a} is not valid text, so no configuration file can name it; choose another --data-dir"])
    plans = [
        NodePlan(
            number + 1,
            options.kafka_port + PORT_STEP * number,
            options.admin_port + PORT_STEP * number,
            root / f"node-{number + 1}",
            options.workers,
            options.kafka_port + FIRST_PORT_STEP + PORTS_EACH * options.workers * number,
            hosts=options.hosts,
        )
        for number in range(options.nodes)
    ]
    ports = [port for plan in plans for port in plan.ports]
    if max(ports) > 65_535 or min(ports) < 1:
        raise ConfigError([f"ports up to {max(ports)} would be needed; choose lower ones with --kafka-port and --admin-port"])
    twice = sorted({port for port in ports if ports.count(port) > 1})
    if twice:
        raise ConfigError([f"port {twice[0]} would be used twice; choose --kafka-port and --admin-port further apart"])
    held = len([path for path in root.glob("node-*") if path.is_dir()])
    if held > options.nodes:
        raise ConfigError([f"{options.data_dir} contains a cluster of {held} nodes; start it with --nodes {held} or choose another --data-dir"])
    return plans


def with_registry_ports(plans: Sequence[NodePlan]) -> list[NodePlan]:
    """Give each node the two ports after its admin port, for the registry and the REST proxy. If one is taken, any free one."""
    taken = {port for plan in plans for port in plan.ports}
    check_port(plans[0].hosts.bound, 0, "--host")  # no port is free on the address of another machine

    def take(port: int) -> int:
        while port in taken or not _is_free(plans[0].hosts.bound, port):
            with closing(Reservation(1)) as free:
                port = free.ports[0]
        taken.add(port)
        return port

    return [replace(plan, registry_port=take(plan.admin_port + 1), rest_proxy_port=take(plan.admin_port + 2)) for plan in plans]


def _is_free(host: str, port: int) -> bool:
    try:
        check_port(host, port, "--admin-port")
    except StartError, OverflowError:
        return False
    return True


def write_config(plan: NodePlan, plans: Sequence[NodePlan], kafka_settings: Mapping[str, str]) -> None:
    """Write the node's chronik.toml. It is complete: a user can start the node with it alone."""
    brokers = len(plans) * plan.workers
    kafka = dict(kafka_settings)
    budget_bytes = shared_budget_bytes(memory_bytes(), brokers)
    has_small_budget = plan.workers > 1 or _is_low_memory_mode()  # a supervisor gives its workers small budgets, too
    if budget_bytes < memory_budget_bytes() and not has_small_budget:
        kafka.setdefault("queued.max.request.bytes", str(budget_bytes))
    seeds = [f"{other.node_id}@{HOST}:{other.raft_port}" for other in plans]
    lines = [
        *(f"{name} = {json.dumps(host)}" for name, host in plan.hosts.node_keys().items()),
        f"kafka_port = {plan.kafka_port}",
        f"admin_port = {plan.admin_port}",
        f"schema_registry_port = {plan.registry_port}",
        f"rest_proxy_port = {plan.rest_proxy_port}",
        f"data_dir = {json.dumps(str(plan.directory / 'data'), ensure_ascii=False)}",
        "",
        "[cluster]",
        "enabled = true",
        f"node_id = {plan.node_id}",
        f'node_addr = "{HOST}:{plan.raft_port}"',
        f'advertised_node_addr = "{HOST}:{plan.raft_port}"',
        f"seed_nodes = {json.dumps(seeds)}",
        "",
        *(
            ["[workers]", f'count = "{plan.workers}"', f"first_port = {plan.first_port}", f"api_port = {plan.api_port}", ""]
            if plan.workers > 1
            else []
        ),
        "[admin]",
        'sql = "local"',
        "",
        "[remote]",
        f"url = {json.dumps(system.file_url(plan.directory.parent / 'bucket'), ensure_ascii=False)}",
        "",
        "[kafka]",
        *(f"{json.dumps(name)} = {json.dumps(value)}" for name, value in sorted(kafka.items())),
    ]
    plan.directory.mkdir(parents=True, exist_ok=True)
    temporary = plan.config_path.with_suffix(".tmp")
    temporary.write_text("\n".join(lines) + "\n", encoding="utf-8")
    temporary.replace(plan.config_path)


def _is_low_memory_mode() -> bool:
    settings = Settings()
    take_environment(settings, os.environ)
    return settings.values["low_memory_mode"] is True


def hide_from_git(root: Path) -> None:
    """Keep the cluster's files out of the user's commits, unless the directory has other files too."""
    if all(re.fullmatch(r"node-\d+|bucket", path.name) for path in root.iterdir()):
        (root / ".gitignore").write_text("# Written by chronik dev.\n*\n", encoding="utf-8")


_FROM_FILE = (
    "kafka_host",
    "kafka_port",
    "admin_host",
    "admin_port",
    "services_host",
    "schema_registry_port",
    "rest_proxy_port",
    "data_dir",
    "advertised_host",
    "advertised_port",
    "workers.count",
    "workers.first_port",
    "workers.api_port",
    "cluster.storage.wal_dir",
    "cluster.storage.journal_dir",
    "cluster.storage.snapshot_dir",
)


def node_environment(env: Mapping[str, str]) -> dict[str, str]:
    """This process's environment without the variables that would override the node's file."""
    names = (*_FROM_FILE, *(name for name in KEYS if name.startswith("cluster.") and name.count(".") == 1))
    hidden = {variable for name in names for variable in KEYS[name].env_names}
    return {name: value for name, value in env.items() if name not in hidden and name != "CHRONIK_CONFIG" and not name.startswith("KAFKA_")}


class Node:
    """One node's process. Invariant: `process` is the last one started; `ready` is set when that process reports that it is ready."""

    def __init__(self, plan: NodePlan, command: Command, env: Mapping[str, str]) -> None:
        self.plan = plan
        self.ready = asyncio.Event()
        self.process: processes.Process | None = None
        self._command = command
        self._env = env

    @property
    def pid(self) -> int:
        return self.process.pid if self.process is not None else 0

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.returncode is None

    async def start(self) -> None:
        """Start the process; its output is appended to its log file."""
        loop = asyncio.get_running_loop()
        self.ready = asyncio.Event()
        with _open_log(self.plan.log_path) as log:
            self.process, reports = processes.start_server(self._command(self.plan), log, self._env)
        self._ended = processes.when_ended(self.process, loop)
        loop.add_reader(reports, self._on_report, reports, self.ready)

    def _on_report(self, reports: socket.socket, ready: asyncio.Event) -> None:
        asyncio.get_running_loop().remove_reader(reports)
        with reports, suppress(ConnectionError):
            if reports.recv(64):
                ready.set()

    async def wait(self) -> int:
        """The exit code of the process. Call it after `start`."""
        return await asyncio.shield(self._ended)

    def terminate(self) -> None:
        if self.process is not None:
            self.process.terminate()

    def reload(self) -> None:
        """A node that is still starting would end at the signal."""
        if sys.platform != "win32" and self.process is not None and self.ready.is_set():
            self.process.send_signal(signal.SIGHUP)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()

    def last_error(self) -> str:
        """The last error line of the log, else its last line."""
        try:
            with self.plan.log_path.open("rb") as log:
                log.seek(max(0, log.seek(0, os.SEEK_END) - 16_384))
                lines = log.read().decode(errors="replace").splitlines()
        except OSError:
            return ""
        errors = [line for line in lines if "[ERROR]" in line]
        return (errors or lines or [""])[-1]


def _open_log(path: Path) -> BinaryIO:
    """Open the log for appending. Rotates a large one first and keeps one old file."""
    if path.exists() and path.stat().st_size > LOG_SIZE_MAX_BYTES:
        path.replace(path.with_suffix(".log.1"))
    return path.open("ab")


class DevCluster:
    """Starts, watches and stops all nodes. Prints the result to stdout and reports to stderr."""

    def __init__(self, options: DevOptions, command: Command = node_command) -> None:
        self._options = options
        self._stop = asyncio.Event()
        self._kill = asyncio.Event()
        self._plans = with_registry_ports(make_plans(options))
        clean = node_environment(os.environ)
        self.nodes = [Node(plan, command, clean) for plan in self._plans]

    async def run(self) -> int:
        """Start all nodes, print when they are ready, and watch them until a signal. Returns the exit code."""
        loop = asyncio.get_running_loop()
        processes.on_stop_signals(loop, lambda _: self.stop())
        handle_other_signals(loop, self._reload, self._stop.set)
        started = loop.time()
        try:
            self._prepare()
            for node in self.nodes:
                await node.start()
            code = await self._wait_ready()
            if code == Exit.OK and not self._stop.is_set():
                self._show_ready(loop.time() - started)
                code = await self._watch()
            return code
        finally:
            await self._stop_all()

    def _reload(self) -> None:
        self._print("SIGHUP received: the nodes read their certificates and passwords again")
        for node in self.nodes:
            node.reload()

    def stop(self) -> None:
        """First call: shut down. Second call: kill."""
        if self._stop.is_set():
            self._kill.set()
        self._stop.set()

    def restore(self, url: str, at: str | None, allows_partial: bool) -> None:
        """Fill the directories of all nodes from a backup. Call it before `run`."""
        from cli import restore
        from cli.config import load, node_config

        request = restore.read_request(url, at, allows_partial=allows_partial)
        self._prepare()
        keys = {name: value for name, value in os.environ.items() if name.startswith("CHRONIK_REMOTE_")}
        configs = [node_config(load({}, keys, plan.config_path)) for plan in self._plans]
        restore.run_together(configs, request, other_prefix="choose another --data-dir")

    def _prepare(self) -> None:
        first, last = outgoing_ports()
        exposed = [port for plan in self._plans for port in plan.ports if first <= port <= last]
        if exposed:
            text = f"port {exposed[0]} is in the range of outgoing connections ({first} to {last}); "
            self._print(text + "it may be in use when a node starts: choose others with --kafka-port and --admin-port")
        for plan in self._plans:
            check_port(plan.hosts.bound, plan.kafka_port, "--kafka-port")
            check_port(HOST, plan.raft_port, "--kafka-port (Raft uses the next port)")
            check_port(HOST, plan.admin_port, "--admin-port")
        for plan in self._plans:
            if plan.registry_port != plan.admin_port + 1:
                self._print(f"port {plan.admin_port + 1} is taken; the schema registry of node {plan.node_id} is at {plan.registry_url}")
            try:
                write_config(plan, self._plans, self._options.kafka_settings)
                hide_from_git(plan.directory.parent)
            except OSError as error:
                raise StartError(
                    Exit.DATA_DIRECTORY, f"{plan.directory} is not writable: {error.strerror}; choose another with --data-dir"
                ) from error

    async def _wait_ready(self) -> int:
        """Wait until every node is ready. The start fails if a node exits or the time limit is reached."""
        waits = [asyncio.ensure_future(node.ready.wait()) for node in self.nodes]
        ready = asyncio.ensure_future(asyncio.wait(waits))
        ended = {asyncio.ensure_future(node.wait()): node for node in self.nodes if node.process is not None}
        stop = asyncio.ensure_future(self._stop.wait())
        done, _ = await asyncio.wait([ready, stop, *ended], timeout=self._options.ready_seconds, return_when=asyncio.FIRST_COMPLETED)
        for task in (ready, stop, *waits, *ended):
            task.cancel()
        if ready in done or stop in done:
            return Exit.OK
        for task in ended:
            if task in done:
                return self._report_failed_start(ended[task])
        late = [node for node in self.nodes if not node.ready.is_set()]
        for node in late:
            self._print(f"node {node.plan.node_id} is not ready after {self._options.ready_seconds:.0f} s; see its log: {shown(node.plan.log_path)}")
        return Exit.UNEXPECTED

    def _report_failed_start(self, node: Node) -> int:
        code = node.process.returncode if node.process is not None and node.process.returncode is not None else Exit.UNEXPECTED
        self._print(f"node {node.plan.node_id} stopped before it was ready ({describe_exit(code)}): {node.last_error()}")
        self._print(f"log: {shown(node.plan.log_path)}")
        return code if code > 0 else Exit.UNEXPECTED

    def _notes(self) -> Iterator[str]:
        """Who can reach the nodes, and what they lack."""
        hosts = self._options.hosts
        container = this_container()
        if container is not None and hosts.admin != HOST:
            ports = [*(plan.kafka_port for plan in self._plans), self._plans[0].admin_port]
            yield "Clients on the host need these ports: docker run " + " ".join(f"-p {HOST}:{port}:{port}" for port in ports)
            yield f"For a link that logs you in to the console, run: {container.enter} chronik console"
            yield OPEN_IN_CONTAINER
        elif hosts.is_open:
            yield OPEN_PORTS.format(host=hosts.bound)
        elif container is not None:
            yield "Published ports do not reach the nodes, which listen on loopback. To open them to the container's network, add --host 0.0.0.0"
        lack = lack_of_memory(memory_bytes(), len(self._plans))
        if lack:
            yield f"warning: {lack}"

    def _show_ready(self, seconds: float) -> None:
        servers = ",".join(plan.kafka_address for plan in self._plans)
        for note in self._notes():
            self._print(note)
        if self._options.output_format == "json":
            result = {"bootstrap_servers": servers, "nodes": [node.plan.describe(node.pid) for node in self.nodes]}
            print(json.dumps(result, separators=(",", ":")), flush=True)
            return
        first = self._plans[0]
        lines = [
            f"Chronik: {len(self.nodes)} node{'s' if len(self.nodes) > 1 else ''} ready after {seconds:.1f} s. Ctrl-C stops all of them.",
            "",
            f"  bootstrap servers  {servers}",
            f"  console            http://{HOST}:{first.admin_port}/console/",
            f"  schema registry    {','.join(plan.registry_url for plan in self._plans)}",
            f"  REST proxy         {','.join(plan.rest_proxy_url for plan in self._plans)}",
            *(
                f"  node {plan.node_id}  pid {node.pid:<7}  kafka {plan.kafka_address}  raft {HOST}:{plan.raft_port}  admin http://{HOST}:{plan.admin_port}"
                for node, plan in zip(self.nodes, self._plans, strict=True)
            ),
            f"  data and logs      {shown(self._options.data_dir.absolute())} (node-1/node.log)",
            "",
            *([f"  workers:  curl http://{HOST}:{first.api_port}/stats"] if first.workers > 1 else []),
            f"  create:   {next_command('topic', 'create', 'greetings', '-b', first.kafka_address)}",
            f"  produce:  echo hello | {next_command('produce', 'greetings', '-b', first.kafka_address)}",
            f"  consume:  {next_command('consume', 'greetings', '--last', '1', '-b', first.kafka_address)}",
            f"  look:     {next_command('status', '-b', first.kafka_address)}",
        ]
        print("\n".join(lines), flush=True)

    async def _watch(self) -> int:
        """Report each crash; with --restart, restart the node with increasing delay. Ends at a signal, or when all nodes stay down."""
        watchers = [asyncio.ensure_future(self._watch_node(node)) for node in self.nodes]
        stop = asyncio.ensure_future(self._stop.wait())
        everyone = asyncio.ensure_future(asyncio.wait(watchers))
        await asyncio.wait([stop, everyone], return_when=asyncio.FIRST_COMPLETED)
        all_down = not self._stop.is_set()
        for task in (stop, everyone, *watchers):
            task.cancel()
        results = await asyncio.gather(*watchers, return_exceptions=True)
        for result in results:
            if isinstance(result, Exception):
                raise result
        if all_down:
            self._print("all nodes are down; start the cluster again with the same command (its data is kept)")
            return Exit.UNEXPECTED
        return Exit.OK

    async def _watch_node(self, node: Node) -> None:
        loop = asyncio.get_running_loop()
        pause = RESTART_SECONDS
        while node.process is not None:
            since = loop.time()
            code = await node.wait()
            if self._stop.is_set():
                return
            place = f"node {node.plan.node_id} (pid {node.pid})"
            self._print(f"{place} died: {describe_exit(code)}; see its log: {shown(node.plan.log_path)}")
            if not self._options.restart:
                again = next_command("start", "--config", shown(node.plan.config_path))
                self._print(f"node {node.plan.node_id} stays down; start it again with: {again}")
                return
            pause = RESTART_SECONDS if loop.time() - since > HEALTHY_SECONDS else min(pause * 2, RESTART_SECONDS_MAX)
            await asyncio.sleep(pause)
            await node.start()
            self._print(f"node {node.plan.node_id} restarted (pid {node.pid})")

    async def _stop_all(self) -> None:
        """Send SIGTERM to all nodes, then SIGKILL to the remaining ones after STOP_SECONDS or a second signal."""
        running = [node for node in self.nodes if node.running]
        if not running:
            return
        for node in running:
            node.terminate()
        waits = [asyncio.ensure_future(node.wait()) for node in running if node.process is not None]
        killed = asyncio.ensure_future(self._kill.wait())
        everyone = asyncio.ensure_future(asyncio.wait(waits))
        await asyncio.wait([everyone, killed], timeout=STOP_SECONDS, return_when=asyncio.FIRST_COMPLETED)
        killed.cancel()
        for node in running:
            if node.running:
                self._print(f"node {node.plan.node_id} (pid {node.pid}) did not stop in time; killing it. Log: {shown(node.plan.log_path)}")
                node.kill()
        await everyone

    def _print(self, text: str) -> None:
        print(text, file=sys.stderr, flush=True)


def run(options: DevOptions) -> int:
    """Run the cluster until a signal. Raises ConfigError and StartError for problems that the user can solve."""
    cluster = DevCluster(options)
    if options.restore_from is not None:
        cluster.restore(options.restore_from, options.restore_at, options.allow_partial)
    with asyncio.Runner(loop_factory=system.standard_loop) as runner:
        return runner.run(cluster.run())
