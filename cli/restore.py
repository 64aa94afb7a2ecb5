"""`--restore-from`: fills an empty data directory from a backup before the node starts (`broker.backup.restoring`)."""

from __future__ import annotations

import secrets
import sys
import time
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from broker.backup.archive import Archive, BackupError, Manifest
from broker.backup.restoring import restore, saved_image
from broker.config import NodeConfig
from broker.metadata.joining.identity import IdentityStore, as_member, new_identity
from broker.records.reader import newest_timestamp
from broker.remote.bucket import BucketError, open_bucket
from cli import file_modes
from cli.config.kafka_directories import has_data, mark
from cli.exits import Exit, StartError
from cli.start import check_not_kafkas, prepare_directory
from wal.errors import WalError
from wal.filesystem import RealFileSystem
from wal.logs.directory import mark_for_ranges
from wal.logs.store import WalStore
from wal.settings import WalSettings

REPORT_FILE = "restored.txt"


def run(config: NodeConfig, url: str) -> None:
    """Restore, if this node creates the cluster and has not done so yet. Raises StartError."""
    directory, creator = config.data_dir, min((seed.node_id for seed in config.seeds), default=config.node_id)
    report, heading = directory / REPORT_FILE, f"Restored from {url}\n"
    if creator < 0:
        raise StartError(
            Exit.USAGE, "--restore-from needs the ids of all nodes; for this start, write them in controller.quorum.voters or seed_nodes"
        )
    if config.node_id != creator:
        print(f"Node {creator} restores the backup if it has --restore-from; this node only joins it.", file=sys.stderr)
        return
    if has_data(directory):
        if report.exists() and report.read_text().startswith(heading):
            return
        raise StartError(Exit.DATA_DIRECTORY, f"--restore-from needs an empty data directory, but {directory} has data; choose another or empty it")
    if config.remote.url.rstrip("/") == url.rstrip("/"):
        raise StartError(Exit.USAGE, "remote.url is the backup that is restored; give the new cluster another prefix, or none for a rehearsal")
    check_not_kafkas(directory)
    file_modes.restrict_new_files()
    prepare_directory(config)
    try:
        if url.startswith("file://") and not Path(url.removeprefix("file://")).is_dir():
            raise BackupError(f"{url} is not a directory")
        archive = Archive(open_bucket(replace(config.remote, url=url)))
        manifest = archive.newest()
        if manifest is None:
            raise BackupError("there is no backup; use the remote.url of a cluster that had remote.backup_interval")
        print(f"Restoring backup {manifest.number}", file=sys.stderr)
        if config.kafka_setup:
            mark(directory)
        prefixes = _fill(config, archive, manifest)
        report.write_text(heading + describe(manifest, prefixes))
    except (BackupError, BucketError, WalError, OSError) as error:
        advice = f"; empty {directory} before the next attempt" if has_data(directory) else ""
        raise StartError(Exit.UNEXPECTED, f"the restore has failed: {error}{advice}") from error
    print(report.read_text(), end="", file=sys.stderr)


def _fill(config: NodeConfig, archive: Archive, manifest: Manifest) -> set[str]:
    """The identity is saved last: without it, no node starts with these logs."""
    files, directory, cluster_id = RealFileSystem(), str(config.data_dir), secrets.token_hex(16)
    settings = WalSettings(segment_bytes=config.storage.segment_size_bytes)
    store = WalStore.open(files, directory, settings, newest_timestamp, lambda: time.time_ns() // 1_000_000)
    try:
        mark_for_ranges(files, directory)
        store.access.ranges = True
        prefixes = restore(archive, manifest, store, config, cluster_id)
    finally:
        store.close()
    identity = as_member(new_identity(config.node_id, secrets.token_hex(16)))
    IdentityStore(files, directory).save(msgspec.structs.replace(identity, cluster_id=cluster_id, generation=0))
    return prefixes


def describe(manifest: Manifest, prefixes: set[str]) -> str:
    image = saved_image(manifest)
    lost = [f"{topic.name}-{one.partition}" for topic in image.topics.values() for one in topic.partitions if one.group_id in image.lost]
    moment = f"{datetime.fromtimestamp(manifest.time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
    lines = [f"Saved at {moment}, with these faults:" if lost or manifest.doubtful else f"Complete up to {moment}. No transaction is torn."]
    lines += [f"{name} is empty, because it was lost before the backup." for name in lost]
    lines += [f"Transactions of {name!r} that ended during the backup may be torn." for name in manifest.doubtful]
    lines += [f"Tiered records stay in {url}, so keep it. Their objects exist; kraft-ctl remote verify reads them." for url in sorted(prefixes)]
    return "\n".join(lines) + "\n"
