"""Finds what an earlier cluster has left where a restore is about to write. It deletes nothing: such files may be the only copy."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from broker.config import NodeConfig
from broker.metadata.joining.identity import IdentityStore
from wal.disks import is_content
from wal.filesystem import RealFileSystem
from wal.logs.directory import NO_DATA

_OF_A_NODE = ("format", "node.json", "node.json.copy", "wal/*", "journal/*", "checkpoint_*", "catalog_*", "quarantine/*", "incarnation*", "promises*")


def leftovers(config: NodeConfig) -> Iterator[Path]:
    """The directories of one broker that are not empty enough."""
    if _has_files(config.data_dir) and not _has_only_waited(config.data_dir):
        yield config.data_dir
    elif any(config.storage.snapshot_dir.glob("snapshot_*")):
        yield config.storage.snapshot_dir


def _has_files(directory: Path) -> bool:
    return any(path.name not in NO_DATA for pattern in _OF_A_NODE for path in directory.glob(pattern))


def _has_only_waited(directory: Path) -> bool:
    """Whether its node was started without the flag, and stopped before it had a cluster."""
    identity = IdentityStore(RealFileSystem(), str(directory)).load()
    return identity is not None and identity.state == "joining" and not any(is_content(path.name) for path in directory.glob("wal/*"))
