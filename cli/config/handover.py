"""Hands a resolved configuration from the supervisor to a worker, as JSON in its environment.

Other users cannot read that, unlike a command line, and it is still there when the worker replaces its process for a restart.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import msgspec

from broker.config import NodeConfig
from chronik._base.address import join_address
from chronik._values.text import read_text_file
from cli.config.loading import load
from cli.config.resolve import node_config
from cli.config.settings import ConfigError, Settings
from cli.config.sources import DEFAULT_FILE, take_file

_PREFIX = "CHRONIK_RESOLVED_"
_OF_SUPERVISOR = ("cluster.node_id", "kafka_setup", "workers.", "broker.rack")
_PART_BYTES = 100_000
"""Linux limits each variable to 128 KiB, and certificates can be longer."""


def to_variables(config: NodeConfig) -> dict[str, str]:
    text = json.dumps(msgspec.to_builtins(config, enc_hook=str))  # msgspec's encoder refuses paths that are not UTF-8
    return {f"{_PREFIX}{start:09}": text[start : start + _PART_BYTES] for start in range(0, len(text), _PART_BYTES)}


def from_variables(env: Mapping[str, str]) -> NodeConfig:
    text = "".join(env[name] for name in sorted(env) if name.startswith(_PREFIX))
    try:
        config = msgspec.convert(json.loads(text), NodeConfig, dec_hook=lambda _, path: Path(path))
    except (ValueError, msgspec.ValidationError) as error:
        raise ConfigError([f"this worker has no usable configuration from a supervisor ({error}); start or restart the supervisor"]) from None
    if config.source is None or not DEFAULT_FILE.is_file():
        return config
    with suppress(ValueError):  # `load` reports it
        if read_text_file(DEFAULT_FILE) == config.source[0]:
            return config
    _, given, from_file = config.source
    take_file(now := Settings(), DEFAULT_FILE)
    written = {*filter(now.given, now.values), *now.invalid, *now.kafka}
    renewed = {name for name in from_file if name in written and not name.startswith(_OF_SUPERVISOR)}
    kafka = {name: text for name, text in config.kafka.items() if name not in renewed}
    return _with_edited_file(replace(config, kafka=kafka), {name: value for name, value in given.items() if name not in renewed})


def _with_edited_file(config: NodeConfig, given: Mapping[str, object]) -> NodeConfig:
    """A restart applies keys that are new or changed in the default file. Removed keys stay, as does all that the supervisor has planned."""
    first = config.open_listeners[0]
    env = {"CHRONIK_CLUSTER_WORKER": str(config.worker), "CHRONIK_ADMIN_SOCKET": str(config.admin.socket)}
    kept = {name: value for name, value in given.items() if name not in ("cluster.worker", "admin.socket") and value != ""} | {
        "kafka_host": first.host,
        "kafka_port": first.port,
        "shared_port": first.shared_port,
        "advertised_port": first.advertised_port,
        "workers.listeners": msgspec.json.encode(config.listeners if first.name else ()).decode(),
        "admin_port": config.admin.port,
        "schema_registry_port": config.admin.registry_port,
        "rest_proxy_port": config.admin.rest_proxy_port,
        "data_dir": str(config.data_dir),
        "cluster.enabled": True,
        "cluster.node_addr": join_address(config.raft_host, config.raft_port),
        "cluster.advertised_node_addr": config.advertised_raft_address,
        "cluster.seed_nodes": tuple(map(str, config.seeds)),
        "cluster.storage.wal_dir": config.storage.given_wal_dir,
        "cluster.storage.journal_dir": config.storage.given_journal_dir,
        "cluster.storage.snapshot_dir": str(config.storage.snapshot_dir),
    }
    settings = load(kept, env, DEFAULT_FILE, config.kafka)
    settings.peers = config.network.peers
    edited = node_config(settings)
    return replace(edited, admin=replace(edited.admin, node_ports=config.admin.node_ports))
