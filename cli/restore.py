"""`--restore-from`: fills the empty data directories of a new cluster from a backup, before its nodes start (docs/adr/0103).

Checks the flags and what is on this machine. Then the lowest seed leads (`broker.backup.restore.nodes`), and the other seeds follow.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Coroutine, Sequence
from datetime import datetime
from functools import partial

from broker.backup.restore.nodes import roles
from broker.backup.restore.nodes.deciding import Request
from broker.backup.restore.nodes.failures import Refusal
from broker.backup.restore.nodes.folder import cluster_of
from broker.backup.restore.nodes.machine import EXPECTED, Machine, failure_of
from broker.backup.restore.nodes.messages import Wanted
from broker.backup.restore.nodes.report import other_origin, say
from broker.config import NodeConfig
from broker.io import allocator
from chronik._base.errors import DataDirectoryError
from chronik._values.moment import future_warning, read_moment_ms
from cli import file_modes
from cli.config import kafka_directories
from cli.disk_links import make_links
from cli.exits import Exit, StartError
from cli.start import budget_bytes, check_not_kafkas, check_ports, check_system, prepare_directory
from cli.worker_directories import has_workers


def read_request(url: str, at: str | None, takes_over: bool = False, allows_partial: bool = False) -> Request:
    """Raises StartError."""
    if takes_over and allows_partial:
        reason = "the new cluster would delete the objects that a repair needs"
        raise StartError(Exit.USAGE, f"--allow-partial does not go with --take-over, because {reason}; give it another remote.url instead")
    try:
        at_ms = None if at is None else read_moment_ms(at, datetime.now())
    except ValueError as error:
        raise StartError(Exit.USAGE, f"--restore-at {error}") from None
    if at is not None and at_ms is not None and (warning := future_warning(at, at_ms, datetime.now())):
        print(f"warning: --restore-at {warning}", file=sys.stderr)
    return Request(Wanted(url.rstrip("/"), " ".join((at or "").split())), at_ms, takes_over, allows_partial)


def run(config: NodeConfig, request: Request) -> None:
    """Take part in the restore, unless this node has done so. Writes to the bucket only for a takeover. Raises StartError."""
    seeds = [seed.node_id for seed in config.seeds] or [config.node_id]
    if min(seeds) < 0:
        advice = "for this start, write them in controller.quorum.voters or seed_nodes"
        raise StartError(Exit.USAGE, f"--restore-from needs the ids of all nodes; {advice}")
    if config.node_id not in seeds:
        say("Only seed nodes download a share of the backup; this node joins them afterwards.")
    elif config.node_id == min(seeds):
        advice = "add --take-over if this cluster replaces the old one; for a rehearsal, give it another remote.url or none"
        run_together([config], request, "with --allow-partial, give the new cluster another remote.url" if request.allows_partial else advice)
    elif not _is_member(config, request.wanted, must_be_restored=False):
        _complete(_follow(config, request), request)


def run_together(configs: Sequence[NodeConfig], request: Request, other_prefix: str) -> None:
    """Like `run`, for the creator and any other seeds, all in this process. `other_prefix`: the advice if it would write to the backup."""
    if _is_member(configs[0], request.wanted, must_be_restored=True):
        return
    if configs[0].remote.url.rstrip("/") == request.wanted.url and not request.takes_over:
        raise StartError(Exit.USAGE, f"remote.url is the backup that is restored; {other_prefix}")
    _complete(_lead(configs, request), request)


def _is_member(config: NodeConfig, wanted: Wanted, must_be_restored: bool) -> bool:
    """Whether the node has a cluster. Raises StartError if that is not the one that the flags ask for. A node that has joined has no report."""
    directory = config.data_dir
    try:
        cluster_id = cluster_of(directory)
    except DataDirectoryError as error:
        raise StartError(Exit.DATA_DIRECTORY, str(error)) from error
    if not cluster_id:
        return False
    origin = other_origin(directory, cluster_id, wanted)
    if origin:
        text = f"nothing is restored, because {directory} has the cluster of another restore ({origin})"
        raise StartError(Exit.DATA_DIRECTORY, f"{text}. To keep it, remove {wanted.flags}; to replace it, empty the data directories of all nodes")
    if origin is None and must_be_restored:
        raise StartError(Exit.DATA_DIRECTORY, f"--restore-from needs an empty data directory, but {directory} has data; choose another or empty it")
    return True


def _complete(work: Coroutine[None, None, Machine], request: Request) -> None:
    try:
        machine = asyncio.run(work)
    except Refusal as refusal:
        raise StartError(Exit(refusal.cause), str(refusal)) from refusal
    except EXPECTED as error:
        failure = failure_of(error, request.allows_partial)
        raise StartError(Exit(failure.exit_code), failure.text) from error
    allocator.return_unused(os.environ)  # a supervisor would keep it for good
    if machine.report:
        say(machine.report.rstrip("\n"))


def _machine(config: NodeConfig, wanted: Wanted) -> Machine:
    """The checks of a start come first, because a restore takes long. They also find workers of the old cluster that still run."""
    check_system(config)
    check_not_kafkas(config.data_dir)
    allocator.tune(os.environ, budget_bytes(config))
    file_modes.restrict_new_files()
    prepare_directory(config)
    if not has_workers(config):
        check_ports(config)
        return Machine(config, [config], wanted, partial(_note_setup, config))
    from cli import workers  # slow to import

    configs = workers.checked_configs(config)
    for one in configs:
        make_links(one)
    return Machine(config, configs, wanted, partial(_note_setup, config))


def _note_setup(config: NodeConfig) -> None:
    if config.kafka_setup:
        kafka_directories.mark(config.data_dir)
    else:
        (config.data_dir / kafka_directories.MARK).unlink(missing_ok=True)


async def _lead(configs: Sequence[NodeConfig], request: Request) -> Machine:
    machines = [_machine(config, request.wanted) for config in configs]
    await roles.lead(machines, request)
    return machines[0]


async def _follow(config: NodeConfig, request: Request) -> Machine:
    machine = _machine(config, request.wanted)
    await roles.follow(machine)
    return machine
