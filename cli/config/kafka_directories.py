"""Chooses the data directory from Kafka's `log.dirs`, so that no data is left behind and none of Kafka's is touched."""

from __future__ import annotations

import glob
import os
from contextlib import suppress
from pathlib import Path

from broker.settings.endpoints import items
from chronik._values.path import read_path
from cli.config.settings import Settings
from wal.filesystem import RealFileSystem, write_durably

_IMAGE_VOLUMES = {"/var/lib/kafka/data": ("/var/lib/kafka",), "/bitnami/kafka/data": ("/bitnami/kafka", "/bitnami")}
_MOUNTS = Path("/proc/self/mountinfo")
MARK = "kafka-setup"
"""A file in the data directory of each node that has run with `kafka_setup`."""


def has_data(directory: Path) -> bool:
    return any(os.path.exists(directory / name) for name in ("format", "node.json", "node.json.copy"))


def has_kafka_logs(directory: Path) -> bool:
    """Whether it belongs to Apache Kafka. A node that already runs in it keeps it."""
    return not has_data(directory) and any(any(glob.iglob(name, root_dir=directory)) for name in ("meta.properties", f"*-*/{'[0-9]' * 20}.log"))


def mark(directory: Path) -> None:
    if not (directory / MARK).exists():
        write_durably(RealFileSystem(), str(directory / MARK), b"This node obeys KAFKA_* variables as long as this file exists.\n")


def ran_without_setup(settings: Settings, default: Path, log_dirs: str) -> bool:
    """Whether the node has data, and has never run with `kafka_setup`."""
    own = default
    with suppress(ValueError):  # reported when the path is used
        if settings.inputs.data_dir:
            own = read_path(settings.inputs.data_dir)
        elif any(os.path.exists(read_path(text) / MARK) for text in items(log_dirs)):
            return False
    return has_data(own) and not os.path.exists(own / MARK)


def _volumes() -> list[Path]:
    """The data directories of Kafka's images that lie on a mounted volume."""
    return [Path(directory) for directory, parents in _IMAGE_VOLUMES.items() if any(map(_is_mounted, (directory, *parents)))]


def _is_mounted(path: str) -> bool:
    """`ismount` misses a volume on the file system of the container itself."""
    with suppress(OSError):
        if any(line.split()[4] == os.fsencode(path) for line in _MOUNTS.read_bytes().splitlines()):
            return True
    return os.path.ismount(path)


def check_nothing_is_left(chosen: Path, default: Path, cause: str) -> None:
    """Raises ValueError if `chosen` has no data, while a directory that a node takes without being told has some."""
    if not has_data(chosen) and (left := next(filter(has_data, (default, *_volumes())), None)):
        raise ValueError(
            f"{cause} would start this node empty in {chosen}, but {left.absolute()} holds the data of a node; "
            "move that data there, or choose one of the two with --data-dir"
        )


def _take_volume(settings: Settings, default: Path) -> None:
    """A new node uses a volume that is mounted where Kafka's images keep their data, and stays on it."""
    if settings.inputs.data_dir or not (volumes := _volumes()):
        return
    used = list(filter(has_data, volumes))
    if has_data(default):
        settings.warnings.append(f"the volume for {volumes[0]} is NOT used, because {default} holds this node's data; move the data there")
    elif len(used) > 1:
        raise ValueError(f"{used[0]} and {used[1]} each hold the data of a node; choose one with --data-dir")
    else:
        settings.put("data_dir", str((used or volumes)[0]), "mounted volume")


def take_log_dirs(settings: Settings, default: Path) -> None:
    """Set `data_dir`, unless it is set. `default`: the directory without either. Raises ValueError."""
    name = "log.dirs" if settings.kafka.get("log.dirs") else "log.dir"
    texts = items(settings.kafka.get(name, ""))
    if not texts:
        _take_volume(settings, default)
        return
    if settings.inputs.data_dir:
        settings.warnings.append(f"{name} is overridden by data_dir ({settings.origins['data_dir']})")
        return
    try:
        paths = list(dict.fromkeys(map(read_path, texts)))
    except ValueError as error:
        raise ValueError(f"{name} {error}") from None
    used = list(filter(has_data, paths))
    if len(used) > 1:
        raise ValueError(f"{name} names {used[0]} and {used[1]}, which each hold the data of a node; keep only one in the list")
    chosen = [*used, *filter(has_kafka_logs, paths), *paths][0]  # the start refuses a directory of Kafka
    check_nothing_is_left(chosen, default, name)
    settings.derive("data_dir", str(chosen), name)
    if len(paths) > 1:
        settings.warnings.append(f"{name} names {len(paths)} directories, but a node has one; only {chosen} is used")
    if chosen.is_relative_to("/tmp"):
        settings.warnings.append(f"{name} puts the data in {chosen}, which a reboot or a new container may empty; choose a lasting directory")
