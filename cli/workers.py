"""`chronik start --workers N`: plans the workers of this machine, and runs them under the supervisor.

Worker 0 has the node's own id, data directory, Raft and admin port, so one worker can become several and back. Every worker has its own port for
clients; `kafka_port` is shared by all of them.
"""

from __future__ import annotations

import asyncio
import fcntl
import logging
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import chronik
from admin_api.local import socket_path, sockets_in
from admin_api.local_token import LocalToken
from broker.config import MIB, WORKER_STRIDE, WORKERS_MAX, ListenerConfig, NodeConfig, Seed
from broker.io.machine import BUDGET_SHARE, cores
from chronik._base.address import join_address
from cli.config import ConfigError, Settings, node_config
from cli.config.handover import to_variables
from cli.config.keys import KEYS
from cli.config.resolve import as_worker, split_address
from cli.disk_links import wanted_links
from cli.exits import NEEDS_A_PERSON, Exit, StartError, check_port, describe_exit
from cli.next_start import obstacles_file
from cli.ports import FIRST_PORT_STEP, PORTS_EACH
from cli.secrets_reload import SecretsReload
from cli.signals import handle_other_signals
from cli.worker_directories import check_volume, directory, has_workers, run_directory, with_data
from supervisor.cluster import ChangeError
from supervisor.memory import total_memory
from supervisor.process import WorkerPlan, running_pid
from supervisor.supervisor import Supervisor
from supervisor.worker import ExitCodes

log = logging.getLogger("chronik_server")

LOOPBACK = "127.0.0.1"
LISTENER_PORT_STEP = 1_000
"""Distance between the ports of one worker for its listeners; more than all workers need."""
WATCH_EVERY_S = 15.0
_OWN = ("CHRONIK_READY_FD", "NOTIFY_SOCKET")
"""Variables for the supervisor only, which reports when all workers are ready."""


def count(config: NodeConfig) -> int:
    """Number of workers in the configuration."""
    text = config.workers.count
    if text == "auto":
        return max(1, min(cores(), config.workers.max or WORKERS_MAX, total_memory(config.workers) // config.workers.memory_limit))
    return int(text)


def plans(config: NodeConfig, number: int) -> list[WorkerPlan]:
    """Plans for `number` workers."""
    first = config.workers.first_port or config.kafka_port + FIRST_PORT_STEP
    if first + PORTS_EACH * number > 65_536:
        raise ConfigError([f"{number} workers need the ports up to {first + PORTS_EACH * number - 1}; choose a lower workers.first_port"])
    for name, port in (("schema_registry_port", config.admin.registry_port), ("rest_proxy_port", config.admin.rest_proxy_port)):
        if port and port in (config.workers.api_port, *range(first, first + PORTS_EACH * number)):
            raise ConfigError([f"{name} {port} is a port of the workers or their supervisor; choose another"])
    return [_plan(config, worker, first + PORTS_EACH * worker, number) for worker in range(number)]


def _plan(config: NodeConfig, number: int, port: int, workers: int) -> WorkerPlan:
    own = _config_of(config, number, port, workers)
    command = [*chronik.program(), "start", "--as-worker"]
    environment = {name: text for name, text in os.environ.items() if name not in _OWN} | to_variables(own)
    socket = socket_path(run_directory(config.data_dir), number)
    other_dirs = [own.storage.snapshot_dir] if config.storage.given_snapshot_dir else []
    other_dirs += [link.target for link in wanted_links(own)]
    return WorkerPlan(number, own.node_id, port, socket, own.data_dir, command, environment, other_dirs)


def _config_of(config: NodeConfig, number: int, port: int, workers: int) -> NodeConfig:
    raft_host, raft_port = config.raft_host, port + 1 if number else config.raft_port
    advertised, _ = split_address(config.advertised_raft_address, "cluster.advertised_node_addr")
    if not config.cluster_enabled:  # only the workers of this machine are the cluster
        raft_host = advertised = LOOPBACK
    data_dir = directory(config.data_dir, number)
    admin_port = port + 2 if number else config.admin_port
    socket = socket_path(run_directory(config.data_dir), number)
    snapshots = config.storage.given_snapshot_dir
    snapshot_dir = directory(Path(snapshots), number).absolute() if snapshots else data_dir / "snapshots"
    first = Seed(config.node_id % WORKER_STRIDE, join_address(advertised, config.raft_port))
    share = min(config.workers.memory_limit, total_memory(config.workers) // max(workers, config.workers.max))
    budget = config.kafka.get("queued.max.request.bytes", str(share // BUDGET_SHARE))
    kafka = {**config.kafka, "broker.rack": config.kafka.get("broker.rack") or f"node-{config.node_id}", "queued.max.request.bytes": budget}
    return replace(
        as_worker(config, number),
        node_id=first.node_id + WORKER_STRIDE * number,
        data_dir=data_dir,
        storage=replace(
            config.storage,
            wal_dir=data_dir / "wal",
            snapshot_dir=snapshot_dir,
            given_wal_dir=_of_worker(config.storage.given_wal_dir, number),
            given_journal_dir=_of_worker(config.storage.given_journal_dir, number),
        ),
        listeners=tuple(_listeners(config, port)),
        admin=replace(
            config.admin,
            port=admin_port,
            registry_port=0 if number else config.admin.registry_port,
            rest_proxy_port=0 if number else config.admin.rest_proxy_port,
            socket=socket,
            node_ports=(config.admin_port, config.admin.registry_port),
        ),
        cluster_enabled=True,
        raft_host=raft_host,
        raft_port=raft_port,
        advertised_raft_address=join_address(advertised, raft_port),
        seeds=config.seeds or ((first,) if number else ()),
        kafka=kafka,
    )


def _of_worker(given_dir: str, number: int) -> str:
    return str(directory(Path(given_dir).absolute(), number)) if given_dir else ""


def check_volumes(config: NodeConfig, number: int) -> None:
    """Raise StartError if a directory of one of `number` workers would be on another disk than that of the first."""
    check_volume(config.data_dir, number)
    for link in wanted_links(config):
        check_volume(link.target, number, link.key)


def _listeners(config: NodeConfig, first_port: int) -> list[ListenerConfig]:
    """The listeners of the worker with `first_port`. Raises ConfigError."""
    found = [one for one in config.listeners if one.closed]
    taken = {config.admin_port, config.admin.registry_port, config.admin.rest_proxy_port, config.raft_port, *(one.port for one in config.listeners)}
    for number, one in enumerate(config.open_listeners):
        port = first_port + LISTENER_PORT_STEP * number
        if one.port == config.raft_port:
            raise ConfigError([f"listener {one.name} has port {one.port}, on which workers reach each other; change it, or cluster.node_addr"])
        if one.name and (port > 65_535 or port in taken or 0 <= one.port - first_port < PORTS_EACH):
            raise ConfigError([f"the ports of a worker ({port} for listener {one.name}) are too high or taken; change workers.first_port"])
        found.append(replace(one, port=port, shared_port=one.port, advertised_port=_advertised_port(one, port)))
    return found


def _advertised_port(listener: ListenerConfig, port: int) -> int:
    """A port mapping moves the ports of all workers by the same distance as the shared one. Raises ConfigError."""
    if not listener.advertised_port:
        return 0
    moved = port + listener.advertised_port - listener.port
    if not 0 < moved <= 65_535:
        raise ConfigError([f"the worker on port {port} would be advertised on port {moved}; change advertised_port or workers.first_port"])
    return moved


def check_memory(config: NodeConfig, number: int) -> None:
    """Raise StartError if the machine lacks memory for all workers. With a total limit they need only that, but each the lowest possible limit."""
    needed, available = number * config.workers.memory_limit, total_memory(config.workers)
    advice = "lower workers.memory_limit"
    if total := config.workers.memory_limit_total:
        needed, advice = max(min(needed, total), number * KEYS["workers.memory_limit"].low), "change workers.memory_limit_total"
    if config.workers.memory_reservation:
        advice = f"{advice}, or lower workers.memory_reservation"
    if needed > available:
        text = f"Insufficient memory for {number} workers. Required: {needed // MIB}MB, Available: {available // MIB}MB; start fewer, or {advice}"
        raise StartError(Exit.USAGE, text)


def _check_ports(config: NodeConfig, plan: WorkerPlan) -> None:
    for number, one in enumerate(config.open_listeners):
        check_port(one.host, plan.kafka_port + LISTENER_PORT_STEP * number, "workers.first_port")
    if plan.number:
        check_port(config.raft_host, plan.kafka_port + 1, "workers.first_port")
        check_port(config.admin_host, plan.kafka_port + 2, "workers.first_port")
    else:
        check_port(config.raft_host, config.raft_port, "--node-addr")
        check_port(config.admin_host, config.admin_port, "--admin-port")
        if config.admin.rest_proxy_port:
            check_port(config.services_host, config.admin.rest_proxy_port, "rest_proxy_port")
        if config.admin.registry_port:
            check_port(config.services_host, config.admin.registry_port, "schema_registry_port")


def plan_more(config: NodeConfig, first: int, end: int) -> list[WorkerPlan]:
    """Implements `supervisor.supervisor.PlanMore`."""
    if end > WORKERS_MAX:
        raise ChangeError("limit", f"a machine has at most {WORKERS_MAX} workers")
    try:
        check_memory(config, end)
        check_volumes(config, end)
        found = plans(config, end)[first:]
        for plan in found:
            _check_ports(config, plan)
    except (StartError, ConfigError) as error:
        raise ChangeError("resources", str(error)) from error
    return found


def check_limits(config: NodeConfig) -> None:
    """Raises ConfigError."""
    for names in (("min", "max"), ("memory_warning_percent", "memory_critical_percent")):
        low, high = (getattr(config.workers, name) for name in names)
        if low > high > 0:
            raise ConfigError([f"workers.{names[0]} is {low}, but must not be above workers.{names[1]} ({high})"])


@contextmanager
def only_supervisor(data_dir: Path) -> Iterator[None]:
    """Lock and write the pid file. Raises StartError: two supervisors would take each other's restarts for crashes."""
    own = run_directory(data_dir)
    own.mkdir(parents=True, exist_ok=True)
    own.chmod(0o700)
    with (own / "pid").open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            text = f"The workers of {data_dir} have a supervisor already, pid {(own / 'pid').read_text().strip()}; stop it, or change --data-dir"
            raise StartError(Exit.DATA_DIRECTORY, text) from None
        file.truncate(0)
        file.write(f"{os.getpid()}\n")
        file.flush()
        try:
            yield
        finally:
            file.truncate(0)


def _wanted(config: NodeConfig) -> int:
    return max(count(config), config.workers.min)


def _fitting_plans(config: NodeConfig) -> list[WorkerPlan]:
    """The workers with which this machine starts. Raises StartError if it lacks memory or a volume for them."""
    number = max(_wanted(config), with_data(config.data_dir))
    try:
        planned = plans(config, number)
        check_limits(config)
    except ConfigError as error:
        raise StartError(Exit.USAGE, str(error)) from error
    check_memory(config, number)
    check_volumes(config, number)
    return planned


def _checked_plans(config: NodeConfig) -> list[WorkerPlan]:
    """The same, but also raises StartError for ports that are taken."""
    planned = _fitting_plans(config)
    if not any(running_pid(plan) for plan in planned):
        for one in config.open_listeners:
            check_port(one.host, one.port, "listeners" if one.name else "--kafka-port")
        for plan in planned:
            _check_ports(config, plan)
    return planned


def checked_configs(config: NodeConfig) -> list[NodeConfig]:
    """The configurations of the workers that `run` would start. Raises StartError as it does."""
    planned = _checked_plans(config)
    return [_config_of(config, plan.number, plan.kafka_port, len(planned)) for plan in planned]


def note_obstacles(data_dir: Path, load_again: Callable[[], Settings] | None) -> None:
    """Tell worker 0 what in the configuration, as it is now, would stop the next start of the supervisor. Blocks, and raises OSError."""
    found: list[str] = []
    try:
        if load_again is not None and has_workers(config := node_config(load_again())):
            _fitting_plans(config)
    except ConfigError as error:
        found = list(error.problems)
    except StartError as error:
        found = [str(error)]
    path = obstacles_file(data_dir)
    if not found:
        path.unlink(missing_ok=True)
        return
    new = path.with_suffix(".new")
    new.write_text("\n".join(found), errors="replace")
    new.replace(path)


async def _watch_configuration(data_dir: Path, load_again: Callable[[], Settings] | None) -> None:
    while True:
        try:
            await asyncio.to_thread(note_obstacles, data_dir, load_again)
        except OSError as error:
            log.warning("what a restart needs cannot be checked now: %s", error)
        await asyncio.sleep(WATCH_EVERY_S)


def run(config: NodeConfig, on_ready: Callable[[], None], follows: bool, load_again: Callable[[], Settings] | None = None) -> int:
    """Run the workers until a signal. `on_ready`: called when all of them serve clients. `follows`: whether they end with this process.

    `load_again`: see `Settings`.
    """
    if follows:
        os.environ["CHRONIK_PARENT_PID"] = str(os.getpid())  # the workers inherit it
    planned = _checked_plans(config)
    number = len(planned)
    if number > _wanted(config):
        log.warning("starting %d workers instead of %d, because the others have data; remove them with POST /scale", number, _wanted(config))
    with only_supervisor(config.data_dir):
        for worker, path in sockets_in(run_directory(config.data_dir)).items():
            if worker >= number:
                path.unlink()
        log.info("supervisor (pid %d) starts %d workers; %d cores are available", os.getpid(), number, cores())
        with asyncio.Runner() as runner:
            _watching = runner.get_loop().create_task(_watch_configuration(config.data_dir, load_again))  # the runner cancels it
            return runner.run(_supervise(config, planned, on_ready, load_again))


def _describe_exit(code: int) -> str:
    """The cluster finishes the removal of a broker even if the supervisor that began it has ended."""
    return describe_exit(code) + (" (if its log says that it was removed, repeat POST /scale)" if code == Exit.DATA_DIRECTORY else "")


def _pass_on_passwords(config: NodeConfig, supervisor: Supervisor) -> None:
    """A worker gets its passwords when it starts."""
    for worker, plan in zip(supervisor.workers, plans(config, len(supervisor.workers)), strict=True):
        worker.plan = plan
    try:
        supervisor.begin_restart()
    except ChangeError as error:
        log.warning("the workers keep their old passwords until you send SIGUSR2: %s", error)


async def _supervise(config: NodeConfig, planned: list[WorkerPlan], on_ready: Callable[[], None], load_again: Callable[[], Settings] | None) -> int:
    supervisor = Supervisor(planned, config.workers, ExitCodes(_describe_exit, NEEDS_A_PERSON), partial(plan_more, config))
    reload = SecretsReload(config, load_again, partial(_pass_on_passwords, config, supervisor))
    handle_other_signals(asyncio.get_running_loop(), reload.begin, supervisor.stop)  # `Supervisor.run` gives SIGUSR2 a meaning
    host, port = config.workers.api_host, config.workers.api_port
    if not port:
        return await supervisor.run(on_ready)
    from admin_api.server import serve_app
    from supervisor.api import create_app

    check_port(host, port, "CLUSTER_API_PORT")
    token = LocalToken(run_directory(config.data_dir))
    api = await serve_app(
        lambda: (create_app(supervisor, config.admin, token), None), host, port, "CLUSTER_API_PORT", token=token, tls=config.admin.tls
    )
    try:
        return await supervisor.run(on_ready)
    finally:
        await api.stop()
