"""Directories of the workers of a machine. They are beside the node's data directory, which belongs to worker 0."""

from __future__ import annotations

from pathlib import Path

from broker.config import WORKERS_MAX, NodeConfig
from cli.exits import Exit, StartError


def directory(data_dir: Path, number: int) -> Path:
    return data_dir.with_name(f"{data_dir.name}-worker-{number}") if number else data_dir


def run_directory(data_dir: Path) -> Path:
    """Contains the pid of the supervisor and the sockets of the workers."""
    return data_dir.with_name(f"{data_dir.name}-supervisor")


def with_data(data_dir: Path) -> int:
    """Number of workers that have data on this machine. They must run, because partitions have replicas there."""
    return 1 + max((number for number in range(1, WORKERS_MAX) if directory(data_dir, number).is_dir()), default=0)


def has_workers(config: NodeConfig) -> bool:
    """Whether this process is the supervisor of several workers. Workers with data run even if the configuration no longer has them, because
    partitions have replicas there."""
    several = config.workers.count != "1" or max(config.workers.min, config.workers.max) > 1
    return config.worker is None and (several or with_data(config.data_dir) > 1)


def check_volume(data_dir: Path, workers: int, key: str = "data_dir") -> None:
    """Raise StartError if a new worker would write outside the node's volume. A container loses such files when it is replaced."""
    new = [path for number in range(1, workers) if not (path := directory(data_dir, number)).is_dir()]
    if new and data_dir.exists() and data_dir.stat().st_dev != data_dir.parent.stat().st_dev:
        text = f"{new[0]} would be on another file system than {data_dir}, and may not be kept with it"
        raise StartError(Exit.DATA_DIRECTORY, f"{text}; move the data into a subdirectory and set {key} to it, or create {new[0]} yourself")
