"""Checks the relations between keys."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path

import msgspec

from broker.config import (
    HealthCheckConfig,
    NodeConfig,
)
from broker.remote.bucket import problems_of
from broker.security.principals import parse_rules
from broker.settings.sameness import KEEPING, SAME, must_be_same
from cli.config.keys import NODE_TLS_KEYS
from cli.config.resolve import KAFKA_RULES, as_given, node_tls, parse_seed, principal_rules, split_address
from cli.config.settings import Settings, cluster_enabled, nearest
from wal.settings import BLOCK_BYTES

_NEEDS = {
    "admin.tls_key_file": "admin.tls_cert_file",
    "admin.tls_client_ca_file": "admin.tls_cert_file",
    "admin.principal_rules": "admin.tls_client_ca_file",
}


def check_relations(settings: Settings) -> None:
    problems, config = settings.problems, as_given(settings)
    election, beat = config.raft.election_timeout_ms, config.raft.heartbeat_interval_ms
    if beat * 10 > election:
        problems.append(
            f"cluster.raft.heartbeat_interval_ms ({beat}) must be at most a tenth of cluster.raft.election_timeout_ms ({election}); "
            f"write at most {election // 10}, or an election_timeout_ms of at least {beat * 10}"
        )
    if 0 < (longest := settings.inputs.election_timeout_ms_max) < election * 6 // 5:
        problems.append(f"cluster.raft.election_timeout_max_ms ({longest}) would let nodes campaign together; write at least {election * 6 // 5}")
    if not settings.inputs.pre_vote:
        problems.append("cluster.raft.pre_vote cannot be false: a node that returns would end the terms of all working leaders; remove the key")
    message, chunk = config.network.max_message_size_bytes, config.raft.max_snapshot_chunk_size_bytes
    if message <= chunk:
        problems.append(f"cluster.network.max_message_size ({message}) must be more than cluster.raft.max_snapshot_chunk_size ({chunk})")
    segment = config.storage.segment_size_bytes
    if segment % BLOCK_BYTES:
        nearest_size = segment - segment % BLOCK_BYTES
        problems.append(f"cluster.storage.wal_segment_size ({segment}) must be a multiple of {BLOCK_BYTES}; write {nearest_size}")
    problems.extend(problems_of(config.remote))
    problems.extend(
        f"accept_differences has {name!r}, which nodes do not compare; write the name as health shows it{nearest(name, sorted({*SAME, *KEEPING}))}"
        for name in config.accept_differences
        if not must_be_same(name)
    )
    _check_folders(settings)
    _check_protection(settings, config)
    problems.extend(_health_check_problems(config.health_check))
    problems.extend(
        f"kafka_tls.{name} is set, but the Kafka port has no TLS; set kafka_tls.cert_file, or remove it"
        for name in ("key_file", "client_ca_file")
        if settings.text(f"kafka_tls.{name}") and not settings.inputs.cert_file
    )
    try:
        _, raft_port = split_address(settings.inputs.node_addr, "cluster.node_addr")
        if settings.inputs.advertised_node_addr:
            split_address(settings.inputs.advertised_node_addr, "cluster.advertised_node_addr")
    except ValueError as error:
        problems.append(str(error))
        return
    ports = {f"the port of listener {one.name}": one.port for one in settings.listeners} or {"kafka_port": settings.inputs.kafka_port}
    ports["admin_port"] = config.admin.port
    if config.admin.rest_proxy_port:
        ports["rest_proxy_port"] = config.admin.rest_proxy_port
    if config.admin.registry_port:
        ports["schema_registry_port"] = config.admin.registry_port
    if not settings.listeners or cluster_enabled(settings):
        ports["the port of cluster.node_addr"] = raft_port
    for first, second in combinations(ports, 2):
        if ports[first] == ports[second]:
            problems.append(f"{first} and {second} are both {ports[first]}; give each listener its own port")
    try:
        ids = [parse_seed(text).node_id for text in settings.inputs.seed_nodes]
    except ValueError as error:
        problems.append(str(error))
        return
    problems.extend(
        f"seed_nodes names node id {node_id} more than once; ids are unique" for node_id in sorted({i for i in ids if i >= 0 and ids.count(i) > 1})
    )
    missing = [name for name in NODE_TLS_KEYS if not settings.text(name)]
    if 0 < len(missing) < len(NODE_TLS_KEYS):
        problems.append(f"TLS between nodes needs {' and '.join(missing)}, too")


def _check_folders(settings: Settings) -> None:
    """Each of them must be the only user of its directory."""
    names = ("cluster.storage.journal_dir", "cluster.storage.wal_dir")
    given = {name: Path(os.path.abspath(settings.text(name))) for name in names if settings.text(name)}
    config = as_given(settings)
    used = {"data_dir": config.data_dir, "cluster.storage.snapshot_dir": config.storage.snapshot_dir, **given}
    for name, path in given.items():
        inside = next((other for other, place in used.items() if other != name and place.is_relative_to(path)), "")
        if inside:
            settings.problems.append(f"{name} is {path}, which also contains {inside}; give it a directory of its own")


def _health_check_problems(check: HealthCheckConfig) -> Iterator[str]:
    url = check.url
    if url and check.command.strip():
        yield "health_check.command and health_check.url are both set; keep one, or let the command ask the URL"
    elif url and not re.fullmatch(r"(?i)https?://[!-~]+", url):
        yield "health_check.url must begin with http:// or https://, and have only ASCII characters without blanks"
    elif "@" in url.partition("//")[2].partition("/")[0]:
        yield "health_check.url cannot contain a user; set health_check.command to a call of curl instead"


def _check_protection(settings: Settings, config: NodeConfig) -> None:
    problems = settings.problems
    for name, needed in _NEEDS.items():
        if settings.text(name) and not settings.text(needed):
            problems.append(f"{name} has no effect without {needed}; set that, too, or remove it")
    if config.admin.protect_reading and not config.admin.authentication:
        problems.append("admin.protect_reading protects nothing with admin.authentication = false; remove one of them")
    try:
        if settings.inputs.admin_client_ca_file:
            parse_rules(principal_rules(settings))
    except ValueError as error:
        problems.append(str(error).replace(KAFKA_RULES, "admin.principal_rules") if settings.inputs.principal_rules else str(error))
    try:
        if node_tls(settings) is None and settings.peers is None and not settings.in_worker and config.network.tls_mode != "require":
            problems.append(f"cluster.network.tls_mode needs certificates; set {', '.join(NODE_TLS_KEYS)}")
    except msgspec.DecodeError:
        problems.append("workers.node_tls is set by the node itself; remove it")
