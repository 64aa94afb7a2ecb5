"""Loads the configuration. Precedence: flags, CHRONIK_* environment, TOML, KAFKA_*, server.properties, defaults.

Records the origin of each value. Validates keys and the relations between them, and reports all problems at once. Accesses the disk only to read the
file and to see which paths exist.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from broker.config import (
    MIB,
    Kind,
)
from broker.io.log_levels import parse_levels, why_without_effect
from chronik._values.address import read_address
from chronik._values.path import read_path
from chronik._values.secret import read_token
from chronik._values.text import bare
from cli.config.checks import check_relations
from cli.config.kafka_settings import protection_warnings, setting_warnings, super_user_warnings
from cli.config.kafka_setup import derive_keys
from cli.config.kafka_variables import kafka_variables, take_kafka_settings
from cli.config.keys import KEYS
from cli.config.listeners import acts, read_listeners
from cli.config.logins import JaasFile
from cli.config.resolve import data_dir, default_data_dir
from cli.config.settings import ConfigError, Settings
from cli.config.sources import DEFAULT_FILE, take_environment, take_file
from wal.disks import FOLDERS

SMALL_DEFAULTS = {"cluster.storage.log_cache_size": 2 * MIB, "cluster.raft.max_pending_bytes": 8 * MIB, "workers.memory_limit": 384 * MIB}
SMALL_BUDGET_BYTES = 128 * MIB


def find_file(flag: str | None, env: Mapping[str, str]) -> Path | None:
    """The configuration file: --config, CHRONIK_CONFIG or the default path, if it exists. Raises ConfigError when a named file is missing."""
    named = flag or env.get("CHRONIK_CONFIG", "")
    if bare(named):
        origin = "--config" if flag else "CHRONIK_CONFIG"
        try:
            path = read_path(named)
        except ValueError as error:
            raise ConfigError([f"{origin} {error}"]) from None
        if not os.path.exists(path) and (os.access(path.parent, os.X_OK) or not os.path.exists(path.parent)):  # else reading it says why
            raise ConfigError([f"configuration file {path} ({origin}) does not exist; create it or leave {origin} out"])
        return path
    return DEFAULT_FILE if DEFAULT_FILE.is_file() else None


def load(flags: Mapping[str, Any], env: Mapping[str, str], path: Path | None, kafka_flags: Mapping[str, str] | None = None) -> Settings:
    """Load all values. `flags`: by key name, only those that were given. Raises ConfigError with all problems."""
    settings = Settings(file=path)
    if path is None or path.is_file():
        settings.load_again = partial(load, flags, dict(env), path, kafka_flags)
    if path is not None:
        take_file(settings, path)
    take_environment(settings, env)
    for name, raw in flags.items():
        settings.put(name, raw, "flag")
    for name, text in (kafka_flags or {}).items():
        settings.put_kafka(name, text, "flag")
    take_kafka_settings(settings, env, default_data_dir())
    _use_small_defaults(settings)
    jaas = JaasFile(env)
    derive_keys(settings, default_data_dir(), jaas)
    if "workers.api_host" in settings.invalid:  # a node with one worker does not use it
        settings.warnings.append(f"{settings.invalid.pop('workers.api_host')}; it is ignored")
    settings.problems += settings.invalid.values()
    _read_paths(settings)
    _read_token(settings)
    settings.values["health_check.url"] = bare(settings.text("health_check.url"))
    _read_advertised_host(settings)
    read_listeners(settings, jaas)
    if not settings.problems:
        check_relations(settings)
    if settings.problems:
        raise ConfigError(settings.problems)
    _keep_within_limits(settings)
    _warn_of_kafka_settings(settings, env)
    _warn_of_log_targets(settings)
    return settings


def _use_small_defaults(settings: Settings) -> None:
    """With low_memory_mode. Values that are set stay."""
    if settings.values["low_memory_mode"] is not True:
        return
    for name, value in SMALL_DEFAULTS.items():
        if not settings.given(name):
            settings.put(name, value, "low_memory_mode")
    if "queued.max.request.bytes" not in settings.kafka:
        settings.put_kafka("queued.max.request.bytes", SMALL_BUDGET_BYTES, "low_memory_mode")


def _read_paths(settings: Settings) -> None:
    if settings.in_worker:
        return  # the supervisor has read them
    for folder in FOLDERS:
        if os.path.abspath(settings.text(f"cluster.storage.{folder}_dir")) == os.path.abspath(data_dir(settings) / folder):
            settings.values[f"cluster.storage.{folder}_dir"] = ""  # it follows data_dir, however that is read
    for name, key in KEYS.items():
        if key.kind is Kind.PATH and (text := settings.text(name)):
            try:
                path = read_path(text)
            except ValueError as error:
                settings.problems.append(f"{name} {error} ({settings.origins[name]})")
                continue
            if path != Path(text):
                settings.values[name] = str(path)
            elif text.startswith(("~", "$")) or text != bare(text):
                settings.replace(name, text, f"is taken literally, because {str(path.absolute())!r} exists; stop the node before you move it")


def _read_token(settings: Settings) -> None:
    """A token that cannot be sent stays set: without one, more requests would be allowed."""
    text = settings.text("admin.token")
    try:
        settings.values["admin.token"] = read_token(text) or text
    except ValueError as error:
        settings.replace("admin.token", text, f"cannot be sent by any client: it {error}")


def _read_advertised_host(settings: Settings) -> None:
    """Split off a port and a scheme. A value that no client could connect to is ignored."""
    name = "advertised_host"
    if not settings.text(name):
        return
    try:
        found = read_address(settings.text(name), 0)
    except ValueError as error:
        settings.replace(name, "", f"is ignored: {error}")
        return
    settings.values[name] = found.host
    if found.wildcard:
        settings.replace(name, "", f"is ignored: {found.host} names no machine; write the host that clients connect to")
    if found.port and not settings.inputs.advertised_port:
        own = found.port == settings.inputs.kafka_port
        settings.put("advertised_port", 0 if own else found.port, settings.origins[name])
    elif found.port not in (0, settings.inputs.advertised_port):
        settings.warnings.append(f"the port in {name} is ignored, because advertised_port is set")
    if found.tls or "sasl" in found.scheme:
        settings.warnings.append(f"{found.scheme.upper()}:// in {name} turns on neither TLS nor logins; see docs/guides/security.md")


def _keep_within_limits(settings: Settings) -> None:
    for name in ("workers.count", "workers.min", "workers.max"):
        if settings.inputs.shared_port and settings.values[name] != KEYS[name].default:
            settings.replace(name, KEYS[name].default, "has no effect with shared_port, because workers share kafka_port; remove one of them")
    for name, key in KEYS.items():
        if 0 < (most := key.ceiling) < settings.number(name):
            settings.replace(name, most, f"is {settings.number(name)}, but acts as {most}, the most that other nodes receive")
    if settings.inputs.wal_sync_mode != "always":
        why = "= periodic has no effect: every record is fsynced, because a power failure would otherwise lose acknowledged records"
        settings.replace("cluster.storage.wal_sync_mode", "always", why)


def _warn_of_log_targets(settings: Settings) -> None:
    why = why_without_effect(parse_levels(settings.text("log")))
    if why and "RUST_LOG" not in settings.origins["log"]:  # that may name the targets of other programs
        settings.warnings.append(f"log: {why} ({settings.origins['log']})")


def _warn_of_kafka_settings(settings: Settings, env: Mapping[str, str]) -> None:
    given = {name: text for name, text in (settings.kafka | settings.only_in_kafka).items() if not acts(settings, name)}
    settings.warnings += setting_warnings(given, settings.values["kafka_setup"] is True)
    settings.warnings += super_user_warnings(settings.kafka.get("super.users", ""))
    if settings.listeners:
        return  # each has the protection that its protocol names
    settings.warnings += protection_warnings(
        given | {name: bare(env[variable]) for variable, name in kafka_variables(env).items()},
        tls=bool(settings.inputs.cert_file),
        client_certificates=bool(settings.inputs.client_ca_file),
        logins=bool(given.get("sasl.enabled.mechanisms") or settings.issuer),
    )
