"""Starts the brokers that Celery is compared on. Each confirms a task only after fsync. RabbitMQ and Redis must be on the PATH."""

from __future__ import annotations

import secrets
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

from tools.harness.children import Children
from tools.harness.ports import free_ports
from tools.harness.systems.base import StartError, wait_until
from tools.harness.systems.chronik import Chronik

START_S = 240.0
FIRST_PID = "bench_first_pid"
"""The key of the process id of Chronik's first node among the settings. Celery ignores it."""

Settings = dict[str, Any]
"""Those with which Celery uses a broker."""


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _program(name: str) -> str:
    found = shutil.which(name)
    if found is None:
        raise StartError(f"{name} is not on the PATH; Debian and conda-forge have a package of that name")
    return found


@contextmanager
def chronik(children: Children, folder: Path, nodes: int) -> Iterator[Settings]:
    system = Chronik(children)
    system.nodes = nodes
    try:
        system.start(folder)
        url = ";".join(f"chronik://{server}" for server in system.bootstrap.split(","))
        yield {"broker_url": url, FIRST_PID: min(system.pids().items())[1]}
    finally:
        system.stop()


@contextmanager
def redis_server(children: Children, folder: Path, has_fsync: bool) -> Iterator[tuple[str, int]]:
    """Gives its URL and process id. By default, Redis only saves a snapshot now and then."""
    folder.mkdir()
    (port,) = free_ports(1)
    flags = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(folder)]
    if has_fsync:
        flags += ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    process = children.start([_program("redis-server"), *flags], output=subprocess.DEVNULL)
    try:
        wait_until("Redis", lambda: _listens(port), START_S)
        yield f"redis://127.0.0.1:{port}", process.pid
    finally:
        children.stop(process)


@contextmanager
def redis(children: Children, folder: Path, nodes: int) -> Iterator[Settings]:
    """Always one node: Redis does not wait for its replicas."""
    with redis_server(children, folder, has_fsync=True) as (url, _):
        yield {"broker_url": url}


@contextmanager
def rabbitmq(children: Children, folder: Path, nodes: int) -> Iterator[Settings]:
    """A quorum queue with a replica on each node, and publisher confirms."""
    folder.mkdir()
    mapper_port, *ports = free_ports(1 + 2 * nodes)
    names = [f"node{number}@localhost" for number in range(nodes)]
    common = {
        "HOME": str(folder),
        "ERL_EPMD_PORT": str(mapper_port),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"-setcookie {secrets.token_hex()} -kernel inet_dist_use_interface {{127,0,0,1}}",
        "RABBITMQ_MNESIA_BASE": str(folder / "data"),
        "RABBITMQ_LOG_BASE": str(folder / "log"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
    }
    (folder / "plugins").write_text("[].\n")
    processes = [children.start([_program("epmd")], output=subprocess.DEVNULL, environment=common)]
    try:
        for number, name in enumerate(names):
            lines = [f"listeners.tcp.1 = 127.0.0.1:{ports[number]}", "cluster_formation.peer_discovery_backend = classic_config"]
            lines += [f"cluster_formation.classic_config.nodes.{place} = {other}" for place, other in enumerate(names, 1)]
            configuration = folder / f"node{number}.conf"
            configuration.write_text("\n".join(lines) + "\n")
            own = {"RABBITMQ_NODENAME": name, "RABBITMQ_CONFIG_FILE": str(configuration), "RABBITMQ_DIST_PORT": str(ports[nodes + number])}
            processes.append(children.start([_program("rabbitmq-server")], output=subprocess.DEVNULL, environment=common | own))
        wait_until("RabbitMQ", lambda: all(map(_listens, ports[:nodes])), START_S)
        yield {
            "broker_url": f"amqp://guest:guest@127.0.0.1:{ports[0]}",
            "broker_transport_options": {"confirm_publish": True},
            "task_default_queue_type": "quorum",
        }
    finally:
        for process in reversed(processes):
            children.kill(process)


BROKERS: dict[str, Callable[[Children, Path, int], AbstractContextManager[Settings]]] = {"chronik": chronik, "rabbitmq": rabbitmq, "redis": redis}
