"""Formats the configuration as TOML."""

from __future__ import annotations

import json
from collections.abc import Iterator

from broker.config import Value
from broker.settings.names import is_secret
from cli.config.keys import KEYS
from cli.config.resolve import LOCAL_DATA_DIR, node_config
from cli.config.settings import Settings


def toml_value(value: Value) -> str:
    return json.dumps(value, ensure_ascii=False)


def _effective(settings: Settings) -> dict[str, Value]:
    """The values in effect, including derived defaults."""
    config = node_config(settings)
    derived: dict[str, Value] = {
        "data_dir": settings.inputs.data_dir or str(config.data_dir if config.data_dir.name != LOCAL_DATA_DIR.name else f"./{LOCAL_DATA_DIR}"),
        "cluster.enabled": config.cluster_enabled,
        "cluster.advertised_node_addr": config.advertised_raft_address,
        "cluster.storage.wal_dir": config.storage.given_wal_dir or str(config.storage.wal_dir),
        "cluster.storage.journal_dir": config.storage.given_journal_dir or str(config.data_dir / "journal"),
        "cluster.storage.snapshot_dir": config.storage.given_snapshot_dir or str(config.storage.snapshot_dir),
    }
    return {**settings.values, **derived}


def toml_lines(settings: Settings, origin: bool) -> Iterator[str]:
    """The effective configuration by section; with `origin`, each line has the origin of its value as a comment."""
    values = _effective(settings)
    section = ""
    for name in KEYS:
        prefix, _, short = name.rpartition(".")
        if prefix != section:
            section = prefix
            yield f"\n[{section}]"
        value = "(set)" if KEYS[name].secret and values[name] else values[name]
        yield f"{short} = {toml_value(value)}" + (f"  # {settings.origins[name]}" if origin else "")
    yield "\n[kafka]"
    for name, text in sorted(settings.kafka.items()):
        shown = "(set)" if text and is_secret(name) else text
        yield f"{json.dumps(name)} = {toml_value(shown)}" + (f"  # {settings.kafka_origins[name]}" if origin else "")
