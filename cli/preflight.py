"""`config check`: the checks of a start that need this machine. They change nothing, and pass while the node runs."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial

from broker.config import NodeConfig
from broker.network.tls import Certificates
from broker.remote.bucket import BucketError, open_bucket
from broker.remote.owner import check_rights
from chronik._kafka.errors import TlsError
from cli.config import ConfigError, Settings, node_config
from cli.disk_links import check_links
from cli.exits import StartError, check_port
from cli.next_start import tls_of
from cli.start import check_not_kafkas
from cli.worker_directories import has_workers, with_data
from wal import system


def check_machine(settings: Settings) -> None:
    """Raise ConfigError with all that would stop a start here, except ports that are in use."""
    config = node_config(settings)
    hosts = {*(one.host for one in config.open_listeners), config.admin_host, *([config.raft_host] if config.cluster_enabled else [])}
    checks: list[Callable[[], object]] = [partial(_check_data, settings, config), partial(_check_bucket, config)]
    checks += [partial(Certificates, tls) for tls in tls_of(config)]
    checks += [partial(check_port, host, 0, "") for host in sorted(hosts)]
    problems = _problems_of(checks) or _problems_of([partial(_warn_of_own_certificate, settings, config)])
    if problems:
        raise ConfigError(problems)


def _problems_of(checks: Sequence[Callable[[], object]]) -> list[str]:
    problems = []
    for check in checks:
        try:
            check()
        except (BucketError, ConfigError, StartError, TlsError) as error:
            problems.append(str(error))
    return problems


def _warn_of_own_certificate(settings: Settings, config: NodeConfig) -> None:
    """Only a warning, because the other nodes may trust other authorities than this one does."""
    if config.network.tls is None or not config.cluster_enabled:
        return
    from broker.io.links import own_raft_address
    from broker.io.node_tls import NodeCertificates, PeerRules  # slow to import

    refusal = PeerRules.of(config, own_raft_address(config)).refusal(NodeCertificates(config.network.tls).current())
    if refusal:
        text = f"nodes that trust the same authorities as this one would refuse its certificate: {refusal}"
        settings.warnings.append(f"{text}; check the authority, host names and dates of the Raft port's certificate (docs/guides/tls.md)")


def _check_data(settings: Settings, config: NodeConfig) -> None:
    """Missing rights are only a warning, because the node usually runs as another user."""
    check_not_kafkas(config.data_dir)
    place = next(path for path in (config.data_dir, *config.data_dir.parents) if os.path.lexists(path))
    if not os.path.isdir(place):
        raise ConfigError([f"data_dir {config.data_dir} is not usable: {place} is not a directory"])
    if not os.access(place, os.W_OK | os.X_OK):
        settings.warnings.append(f"{system.user()} cannot write to {place}, so the node starts only as another user; check again as that user")
        return
    check_links(config)
    if has_workers(config):
        from cli import workers  # slow to import

        number = max(workers.count(config), config.workers.min, with_data(config.data_dir))
        workers.plans(config, number)
        workers.check_limits(config)
        workers.check_memory(config, number)
        workers.check_volumes(config, number)


def _check_bucket(config: NodeConfig) -> None:
    if config.remote.url:
        check_rights(open_bucket(config.remote), os.urandom(16).hex())
