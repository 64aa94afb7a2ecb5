"""The ports and TLS files that a start needs, and whether a running node would still get them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from broker.config import NodeConfig, TlsConfig
from chronik._kafka.errors import TlsError
from cli.config import ConfigError, Settings, node_config
from cli.exits import StartError, check_port
from cli.worker_directories import run_directory


def obstacles_file(data_dir: Path) -> Path:
    """What would stop the next start of the supervisor, one a line. Only it has the configuration file, and only workers have health."""
    return run_directory(data_dir) / "obstacles"


def bound_ports(config: NodeConfig) -> list[tuple[str, int, str]]:
    """Host, port and the option that sets it, for each port of the node."""
    found = [(one.host, one.port, "listeners" if one.name else "--kafka-port") for one in config.open_listeners]
    found.append((config.admin_host, config.admin_port, "--admin-port"))
    if config.admin.rest_proxy_port:
        found.append((config.services_host, config.admin.rest_proxy_port, "rest_proxy_port"))
    if config.admin.registry_port:
        found.append((config.services_host, config.admin.registry_port, "schema_registry_port"))
    if config.cluster_enabled:
        found.append((config.raft_host, config.raft_port, "--node-addr"))
    return found


def tls_of(config: NodeConfig) -> list[TlsConfig]:
    return [tls for tls in (*(one.tls for one in config.open_listeners), config.network.tls, config.admin.tls) if tls is not None]


def obstacles_to_restart(running: NodeConfig, load_again: Callable[[], Settings] | None) -> list[str]:
    """What would stop the next start of a running node: its configuration as it is now, and the addresses and new ports in it. Blocks."""
    from broker.network.tls import Certificates  # slow to import

    try:
        config = running if load_again is None else node_config(load_again())
    except ConfigError as error:
        return list(error.problems)
    in_use = {port for _, port, _ in bound_ports(running)}
    watched = tls_of(running)  # health reports these files already
    checks: list[Callable[[], object]] = [partial(Certificates, tls) for tls in tls_of(config) if tls not in watched]
    checks += [partial(check_port, host, 0 if port in in_use else port, flag) for host, port, flag in bound_ports(config)]
    found = []
    for check in checks:
        try:
            check()
        except (StartError, TlsError) as error:
            found.append(str(error))
    if running.worker == 0:
        with suppress(FileNotFoundError):
            found += obstacles_file(running.data_dir).read_text(errors="replace").splitlines()
    return found
