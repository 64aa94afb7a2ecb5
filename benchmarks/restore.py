"""Measures restores for `python -m benchmarks.backup restore`: their speed, their memory, and the disk space of each node.

A restore is timed from its line "Restoring backup" to its line "Complete". A plain download fetches the same objects with the same library and as
many bytes on their way, and fsyncs them as files.
"""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

import chronik
from benchmarks.ports import free_ports
from benchmarks.processes import Children
from benchmarks.systems.base import wait_until
from benchmarks.tiering import DELAY_MS, RECORD, Run, TieredChronik, _create, _write
from broker.backup.archive import Archive, Manifest
from broker.backup.restore.cluster.downloads import AHEAD_BYTES
from broker.config import RemoteConfig
from broker.remote.bucket import open_bucket
from broker.remote.limits import DEFAULT_LIMITS

PARTITIONS = 12
NODES = 3
SPEED_MIN = 0.7
MEMORY_MAX = 1.1
DISK_MAX = 1.2
SAMPLE_S = 0.01
SAMPLES_PER_DISK_SAMPLE = 10
MB = 1_000_000


class Restored(NamedTuple):
    """The peaks of the node that needs the most."""

    seconds: float
    memory_bytes: int
    disk_bytes: int


class _Saving(TieredChronik):
    def environment(self, node: int) -> Mapping[str, str]:
        return {**super().environment(node), "CHRONIK_REMOTE_BACKUP_INTERVAL": "2s"}


class RestoreRun(Run):
    def measure(self) -> bool:
        small, large = self._save()
        with self._distant_bucket() as remote:
            ratios, memories = [], []
            for _ in range(self._arguments.rounds):
                plain_s = self._download(remote, large)
                restored = timed_restore(self._children, self._directory / "new", remote)
                ratios.append(plain_s / restored.seconds)
                memories.append(restored.memory_bytes)
                print(f"{large.size_bytes() // MB} MB: plain download {plain_s:.2f} s, restore {restored.seconds:.2f} s", flush=True)
            less = timed_restore(self._children, self._directory / "new", remote, flags=["--restore-at", str(small.time_ms)])
            shared = timed_restore(self._children, self._directory / "new", remote, NODES)
        speed = median(ratios)
        memory = median(memories) / less.memory_bytes
        share_bytes = large.size_bytes() / NODES
        disk = shared.disk_bytes / share_bytes
        print(f"speed: {speed:.2f} of a plain download, with {DELAY_MS} ms per request (target: at least {SPEED_MIN})")
        print(f"memory: {memory:.2f} of the {less.memory_bytes // MB} MB for {small.size_bytes() // MB} MB (target: at most {MEMORY_MAX})")
        print(f"disk: {disk:.2f} of a share of {share_bytes / MB:.0f} MB, on {NODES} nodes, with the journal (target: at most {DISK_MAX})")
        return speed >= SPEED_MIN and memory <= MEMORY_MAX and disk <= DISK_MAX

    def _save(self) -> tuple[Manifest, Manifest]:
        """Two backups of a topic with one replica. The second has ten times as much."""
        archive = Archive(open_bucket(self._in_directory))
        megabytes = self._arguments.megabytes
        system = _Saving(self._children, 1, self._in_directory)

        def saved(size_bytes: int) -> Manifest:
            def is_saved() -> bool:
                newest = archive.newest()
                return newest is not None and newest.size_bytes() >= size_bytes - len(RECORD)

            wait_until("a backup", is_saved, 600, 0.2)
            return archive.newest() or sys.exit("the backup is gone")

        with self._running(system):
            _create(system, "orders", {}, PARTITIONS)
            _write(system, "orders", megabytes)
            small = saved(megabytes * MB)
            _write(system, "orders", 9 * megabytes)
            large = saved(10 * megabytes * MB)
        shutil.rmtree(self._directory / system.name)
        return small, large

    def _download(self, remote: RemoteConfig, manifest: Manifest) -> float:
        bucket = open_bucket(remote)
        target = self._directory / "plain"
        target.mkdir()

        def download(name: str) -> None:
            with (target / Path(name).name).open("wb") as file:
                file.write(bucket.get(name))
                file.flush()
                os.fsync(file.fileno())

        start = time.perf_counter()
        with ThreadPoolExecutor(AHEAD_BYTES // DEFAULT_LIMITS.backup.piece_bytes) as pool:
            list(pool.map(download, sorted(manifest.object_names())))
        seconds = time.perf_counter() - start
        shutil.rmtree(target)
        return seconds


def timed_restore(children: Children, directory: Path, remote: RemoteConfig, nodes: int = 1, flags: Sequence[str] = ()) -> Restored:
    """Restore `remote` on new nodes, and remove them again."""
    ports = free_ports(3 * nodes)
    seeds = [f"--seed={node + 1}@127.0.0.1:{ports[3 * node]}" for node in range(nodes)]
    keys = {f"CHRONIK_REMOTE_{name.upper()}": getattr(remote, name) for name in ("endpoint", "region", "access_key", "secret_key")}
    environment = {**keys, "AWS_EC2_METADATA_DISABLED": "true"}
    folders = [directory / str(node + 1) for node in range(nodes)]
    started = []
    for node, folder in enumerate(folders):
        raft, kafka, admin = ports[3 * node : 3 * node + 3]
        own = [f"--node-id={node + 1}", f"--node-addr=127.0.0.1:{raft}", f"--kafka-port={kafka}", f"--admin-port={admin}"]
        folder.mkdir(parents=True)
        with (folder / "log").open("wb") as log:
            command = [*chronik.program(), "start", *own, *seeds, f"--data-dir={folder}/data", "--kafka-host=127.0.0.1", "--admin-host=127.0.0.1"]
            started.append(children.start([*command, "--restore-from", remote.url, *flags], environment=environment, output=log))
    try:
        return _watch([psutil.Process(one.pid) for one in started], folders)
    finally:
        for one in started:
            children.kill(one)
        shutil.rmtree(directory)


def _watch(processes: Sequence[psutil.Process], folders: Sequence[Path]) -> Restored:
    log = folders[0] / "log"
    start = 0.0
    memory_bytes = disk_bytes = samples = 0
    while "Complete up to" not in (text := log.read_text()):
        if any(one.status() == psutil.STATUS_ZOMBIE for one in processes):
            sys.exit("".join((folder / "log").read_text() for folder in folders))
        if not start and "Restoring backup" in text:
            start = time.perf_counter()
        memory_bytes = max(memory_bytes, *(one.memory_info().rss for one in processes))
        samples += 1
        if len(folders) > 1 and samples % SAMPLES_PER_DISK_SAMPLE == 0:
            disk_bytes = max(disk_bytes, *map(_used_bytes, folders))
        time.sleep(SAMPLE_S)
    return Restored(time.perf_counter() - start, memory_bytes, max(disk_bytes, *map(_used_bytes, folders)))


def _used_bytes(folder: Path) -> int:
    used = 0
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            used += path.stat().st_blocks * 512
    return used
