"""`chronik start`: runs one node in this process and returns its exit code.

Sets up logging, memory allocator, data directory, ports, event loop and signals, and reports readiness. The node itself is `broker.node.node`.
"""

from __future__ import annotations

import asyncio
import ipaddress
import os
import signal
import socket
import sys
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from broker.backup.restore.nodes.folder import check_no_restore
from broker.config import NodeConfig
from broker.io import allocator, audit, interpreter
from broker.io.container import this_container
from broker.io.machine import lack_of_memory, memory_budget_bytes, memory_bytes
from broker.settings import int_setting
from broker.settings.live import static_settings
from broker.version import how_to_run_compiled, is_interpreted_by_choice, running
from chronik import _processes as processes
from chronik._base.address import host_of
from cli import file_modes, logs, signals
from cli.config import Settings, kafka_directories, node_config
from cli.disk_links import make_links
from cli.exits import Exit, StartError, check_port, explain, next_command
from cli.next_start import bound_ports, obstacles_to_restart
from cli.secrets_reload import SecretsReload
from cli.worker_directories import has_workers
from wal import system
from wal.settings import WalSettings

if TYPE_CHECKING:
    from broker.node.node import Node

RunNode = Callable[..., Coroutine[Any, Any, int]]


def run(settings: Settings, run_node: RunNode | None = None) -> int:
    return run_resolved(node_config(settings), () if settings.in_worker else settings.warnings, run_node, settings.load_again)


def run_resolved(
    config: NodeConfig, warnings: Sequence[str] = (), run_node: RunNode | None = None, load_again: Callable[[], Settings] | None = None
) -> int:
    """Run the node until it stops; returns the exit code. Errors that the user can solve are logged as one line.

    `run_node` replaces `broker.node.node.run_node` in tests. `load_again`: see `Settings`.
    """
    logs.configure(config.log, config.log_format, config.log_timestamps, worker=-1 if config.worker is None else config.worker)
    log = logs.logger(logs.SERVER)
    for warning in warnings:
        log.warning("%s", warning)
    try:
        signals.ignore_until_handled()
        interpreter.pause_collector()
        interpreter.switch_threads_after()
        follows = _follow_parent()
        check_system(config)
        is_server = not follows and run_node is None
        _log_hot_modules(is_server)
        if is_server:
            _log_surroundings(config)
        file_modes.restrict_new_files()
        check_not_kafkas(config.data_dir)
        check_no_restore(config.data_dir)
        on_ready = _remember_setup(config)
        _start_audit_log(config)
        if has_workers(config):
            from cli import workers  # slow to import

            return workers.run(config, on_ready, follows, load_again)
        allocator.tune(os.environ, budget_bytes(config), config.low_memory_mode)
        prepare_directory(config)
        check_ports(config)
        for warning in file_modes.restrict_existing_files(config):
            log.warning("%s", warning)
        for tls in filter(None, (*(one.tls for one in config.open_listeners), config.network.tls, config.admin.tls)):
            from broker.network.tls import Certificates

            Certificates(tls)  # before the node joins: nobody could connect to it
        code = _run_loop(config, run_node, on_ready, load_again)
        return _start_again(follows) if code < 0 else code  # broker.node.node.RESTART
    except KeyboardInterrupt:
        return Exit.INTERRUPTED
    except BaseException as error:  # every error that stops the node becomes an exit code here
        known = explain(error)
        if known is None:
            log.critical("Stopped by an unexpected error: %s: %s", type(error).__name__, error, exc_info=error)
            return Exit.UNEXPECTED
        log.error("%s", known)
        return known.code
    finally:
        audit.stop()


def _log_hot_modules(is_server: bool) -> None:
    """Warn a server that is slower than it could be. Nodes of `dev` and of tests need no speed, and a worker's supervisor has warned."""
    log = logs.logger(logs.SERVER)
    if is_server and running() == "interpreted" and not is_interpreted_by_choice():
        log.warning("Hot modules run interpreted, so small requests need more CPU time. To compile them: %s", how_to_run_compiled())
    else:
        log.info("Hot modules run %s", running())


def _log_surroundings(config: NodeConfig) -> None:
    """Warn of too little memory, and tell the user of a container how to get in. The log never holds a secret."""
    log = logs.logger(logs.SERVER)
    lack = lack_of_memory(memory_bytes())
    if lack:
        log.warning("%s", lack)
    if config.workers.memory_reservation and not has_workers(config):
        log.warning("workers.memory_reservation has no effect on a node without workers; lower queued.max.request.bytes instead")
    container = this_container()
    if container is None:
        return
    from cli.local_node import write_note

    try:
        write_note(config)
    except OSError as error:
        log.info("chronik commands in this container may need --bootstrap-server and --tls-ca, because no temporary file can be written: %s", error)
    if config.admin.console != "off":
        log.info("For a link that logs you in to the console, run: %s chronik console", container.enter)
    if container.own is not None and not config.seeds and not config.open_listeners[0].advertised_host:
        text = "Clients on the host are sent to %s, and other containers to %s. To change that, set CHRONIK_ADVERTISED_HOST"
        log.info(text, container.host_for_the_host, container.own.ip)


def _remember_setup(config: NodeConfig) -> Callable[[], None]:
    """Returns what to call when the node is ready. Only then a node with data is marked, so a start that fails leaves it as it was.

    A new node is marked before it has data: after a crash in between, it would ignore its variables.
    """
    if config.worker is not None:
        return notify_ready
    directory, obeys = config.data_dir, config.kafka_setup
    if not kafka_directories.has_data(directory):
        prepare_directory(config)
        if obeys:
            kafka_directories.mark(directory)
        else:
            (directory / kafka_directories.MARK).unlink(missing_ok=True)

    def mark_and_notify() -> None:
        try:
            kafka_directories.mark(directory)
        except OSError as error:
            logs.logger(logs.SERVER).warning("the data directory cannot record kafka_setup: %s; keep that key set", error)
        notify_ready()

    return mark_and_notify if obeys else notify_ready


def _start_audit_log(config: NodeConfig) -> None:
    try:
        if config.audit.file:
            Path(config.audit.file).parent.mkdir(parents=True, exist_ok=True)
        audit.start(config.audit, config.node_id)
    except OSError as error:
        text = f"audit.file {config.audit.file} cannot be written: {error.strerror}; make it writable for {system.user()}, or choose another"
        raise StartError(Exit.USAGE, text) from error


def budget_bytes(config: NodeConfig) -> int:
    return memory_budget_bytes(int_setting(static_settings(config), "queued.max.request.bytes"), WalSettings().memory_limit)


def _start_again(follows_parent: bool) -> NoReturn:
    """Replace this process by a new one with the same id and command line. It runs a newly installed version.

    A node reads its configuration again. A worker keeps that of its supervisor.
    """
    logs.logger(logs.SERVER).info("Stopped; starting again")
    audit.stop()
    signals.ignore_until_handled()
    processes.start_again(follows_parent)


def check_system(config: NodeConfig) -> None:
    """Other systems than Linux are for development and tests on one machine. Raises StartError."""
    if system.LINUX:
        return
    if has_workers(config):
        raise StartError(Exit.USAGE, "Workers need Linux; start this node without --workers and the keys of [workers], with data of one worker")
    remote = [seed.address for seed in config.seeds if not _is_loopback(host_of(seed.address))]
    if config.cluster_enabled and remote:
        text = f"A cluster of several machines needs Linux, and the seed {remote[0]} is no loopback address"
        raise StartError(Exit.USAGE, f"{text}; for several nodes on this machine run: {next_command('dev')}")
    logs.logger(logs.SERVER).warning("On this system Chronik is for development and tests; production needs Linux")


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def prepare_directory(config: NodeConfig) -> None:
    """Create the data directory. It gets only its links, because a directory without files means a new node. Raises StartError."""
    directory = config.data_dir
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise _unusable(directory, error.strerror or str(error)) from error
    if not os.access(directory, os.W_OK | os.X_OK):
        raise _unusable(directory, "Permission denied")
    make_links(config)


def check_not_kafkas(directory: Path) -> None:
    if kafka_directories.has_kafka_logs(directory):
        text = f"{directory} holds the logs of Apache Kafka, whose format is not read, and is left untouched"
        raise StartError(Exit.DATA_DIRECTORY, f"{text}; choose an empty directory with log.dirs or --data-dir (docs/guides/kafka-setup.md)")


def _unusable(directory: Path, why: str) -> StartError:
    text = f"Data directory {directory} is not usable: {why}; make it writable for {system.user()} or choose another with --data-dir"
    return StartError(Exit.DATA_DIRECTORY, text)


def check_ports(config: NodeConfig) -> None:
    """Check that the ports are free before the node starts. Raises StartError that names the process that uses a port."""
    for host, port, flag in bound_ports(config):
        check_port(host, port, flag)


def _watch_restart(load_again: Callable[[], Settings] | None, node: Node) -> None:
    from broker.node.health.restart_watch import RestartWatch

    check_start = partial(obstacles_to_restart, node.base.config, load_again)
    node.health.restart_watch = RestartWatch(node.base, node.health.alive, check_start)


def _run_loop(config: NodeConfig, run_node: RunNode | None, on_ready: Callable[[], None], load_again: Callable[[], Settings] | None) -> int:
    if run_node is None:
        from broker.node import node

        run_node = partial(node.run_node, on_created=partial(_watch_restart, load_again))

    loop_factory: Callable[[], asyncio.AbstractEventLoop] = system.standard_loop
    try:
        import uvloop
    except ImportError:
        logs.logger(logs.SERVER).info("uvloop is not installed; using the slower standard event loop")
    else:
        loop_factory = uvloop.new_event_loop
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        return runner.run(_supervise(config, run_node, on_ready, load_again))


async def _supervise(config: NodeConfig, run_node: RunNode, on_ready: Callable[[], None], load_again: Callable[[], Settings] | None = None) -> int:
    """Run the node. The first SIGTERM or SIGINT shuts it down, a second one exits at once."""
    loop = asyncio.get_running_loop()
    log = logs.logger(logs.SERVER)
    started = loop.time()
    stopping = False
    settle = interpreter.collect_when_ready(loop.call_later)
    return_memory = allocator.keep_returning_unused if config.low_memory_mode else allocator.return_surplus
    return_memory(os.environ, loop.call_later)

    def ready() -> None:
        settle()
        log.info("Ready after %.2f s: node %d, Kafka on %s:%d, admin on %s:%d", loop.time() - started, *_listeners(config))
        on_ready()

    from admin_api.server import serve

    admin = partial(serve, directory=config.data_dir, on_demand=config.low_memory_mode)
    task = asyncio.ensure_future(run_node(config, ready, admin, lambda budget: allocator.keep_within_budget(os.environ, budget, loop.call_later)))

    def stop(name: str) -> None:
        nonlocal stopping
        if stopping and config.worker is not None:
            return  # a worker gets SIGTERM from both systemd and its supervisor, which kills it if it takes too long
        if stopping:
            os._exit(Exit.INTERRUPTED)
        stopping = True
        log.info("%s received, stopping", name)
        task.cancel()

    def stop_at_hangup() -> None:
        if not stopping:  # both the shell and the kernel send it
            stop("SIGHUP from a closed terminal")

    processes.on_stop_signals(loop, stop)
    signals.handle_other_signals(loop, SecretsReload(config, load_again).begin, stop_at_hangup)
    try:
        return await task
    except asyncio.CancelledError:
        return Exit.OK


def _listeners(config: NodeConfig) -> tuple[int, str, int, str, int]:
    return config.node_id, config.kafka_host, config.kafka_port, config.admin_host, config.admin_port


def notify_ready() -> None:
    """Report readiness to systemd (NOTIFY_SOCKET, Type=notify) and to `chronik dev`."""
    try:
        processes.report_ready()
    except OSError as error:
        logs.logger(logs.SERVER).debug("the process that started this node no longer waits for it: %s", error)
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address and sys.platform == "linux":
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
                notify.connect("\0" + address[1:] if address.startswith("@") else address)
                notify.send(b"READY=1")
        except OSError as error:
            logs.logger(logs.SERVER).warning("failed to notify systemd that the node is ready: %s", error)


def _follow_parent() -> bool:
    """Stop this node when the `dev` command that started it ends, even by SIGKILL.

    Returns whether there is such a command.
    """
    parent = os.environ.pop(processes.PARENT_VARIABLE, "")
    if not parent.isdecimal():
        return False
    processes.signal_when_parent_ends(signal.SIGTERM)
    if os.getppid() != int(parent):
        raise StartError(Exit.USAGE, "The dev command that started this node has ended; start it again")
    return True
