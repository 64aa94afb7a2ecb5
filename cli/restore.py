"""`--restore-from`: fills an empty data directory from a backup before the node starts (`broker.backup.restoring`)."""

from __future__ import annotations

import secrets
import shutil
import sys
import time
from collections.abc import Sequence
from dataclasses import replace

import msgspec

from broker.backup.archive import Archive, BackupError, Damaged, Manifest
from broker.backup.losses import Losses, moment
from broker.backup.restoring import restore, take_over
from broker.config import NodeConfig
from broker.metadata.joining.identity import IdentityStore, as_member, new_identity
from broker.metadata.records import PrefixClaimed
from broker.remote.access import BucketAccess
from broker.remote.bucket import BucketError, open_bucket
from chronik._base.errors import WalError
from chronik._kafka.records.reader import newest_timestamp
from cli import file_modes
from cli.config.kafka_directories import has_data, mark
from cli.exits import Exit, StartError
from cli.restore_seeds import wait_for_empty_seeds
from cli.start import check_not_kafkas, prepare_directory
from wal import system
from wal.filesystem import RealFileSystem
from wal.logs.directory import mark_for_ranges
from wal.logs.store import WalStore
from wal.settings import WalSettings

REPORT_FILE = "restored.txt"


def run(config: NodeConfig, url: str, takes_over: bool = False, asks_seeds: bool = False, allows_partial: bool = False) -> None:
    """Restore, if this node creates the cluster and has not done so yet. Writes to the bucket only if it `takes_over`. Raises StartError.

    `asks_seeds`: the other seeds are started independently, and may have a cluster already. `allows_partial`: see `Losses`.
    """
    directory, creator = config.data_dir, min((seed.node_id for seed in config.seeds), default=config.node_id)
    report, heading = directory / REPORT_FILE, f"Restored from {url}\n"
    if takes_over and allows_partial:
        reason = "the new cluster would delete the objects that a repair needs"
        raise StartError(Exit.USAGE, f"--allow-partial does not go with --take-over, because {reason}; give it another remote.url instead")
    if creator < 0:
        raise StartError(
            Exit.USAGE, "--restore-from needs the ids of all nodes; for this start, write them in controller.quorum.voters or seed_nodes"
        )
    if config.node_id != creator:
        print(f"Node {creator} restores the backup if it has --restore-from; this node only joins it.", file=sys.stderr)
        return
    if has_data(directory):
        if report.exists() and report.read_text("utf-8").startswith(heading):
            return
        raise StartError(Exit.DATA_DIRECTORY, f"--restore-from needs an empty data directory, but {directory} has data; choose another or empty it")
    if config.remote.url.rstrip("/") == url.rstrip("/") and not takes_over:
        advice = "add --take-over if this cluster replaces the old one; for a rehearsal, give it another remote.url or none"
        advice = "with --allow-partial, give the new cluster another remote.url" if allows_partial else advice
        raise StartError(Exit.USAGE, f"remote.url is the backup that is restored; {advice}")
    check_not_kafkas(directory)
    file_modes.restrict_new_files()
    prepare_directory(config)
    try:
        if url.startswith("file://") and not system.path_of_url(url).is_dir():
            raise BackupError(f"{url} is not a directory")
        bucket = open_bucket(replace(config.remote, url=url))
        archive = Archive(bucket)
        manifest, skipped = _newest(archive, allows_partial)
        if asks_seeds:
            wait_for_empty_seeds(config)
            manifest, skipped = _newest(archive, allows_partial)  # the wait may have been long
        if (size_bytes := manifest.size_bytes()) > (free_bytes := shutil.disk_usage(directory).free):
            raise BackupError(f"the backup has {size_bytes:,} bytes, but {directory} has room for {free_bytes:,}; give this node a larger disk")
        cluster_id, claim = secrets.token_hex(16), None
        if takes_over:
            claim = take_over(bucket, manifest.origin, cluster_id, secrets.token_hex(8), f"the restore on node {config.node_id}")
            manifest = archive.newest() or manifest  # the old cluster may have run until now
        print(f"Restoring backup {manifest.number}: {manifest.size_bytes():,} bytes", file=sys.stderr)
        if config.kafka_setup:
            mark(directory)
        prefixes = _fill(config, archive, manifest, cluster_id, claim, losses := Losses(allows_partial))
        report.write_text(heading + describe(manifest, prefixes, takes_over, losses.lines, skipped), "utf-8")
    except (BackupError, BucketError, WalError, OSError) as error:
        advice = f"; empty {directory} before the next attempt" if has_data(directory) else ""
        if isinstance(error, Damaged) and not allows_partial:
            advice += ". If the object cannot be repaired, --allow-partial restores the rest, with another remote.url and without --take-over"
        raise StartError(Exit.UNEXPECTED, f"the restore has failed: {error}{advice}") from error
    print(report.read_text("utf-8"), end="", file=sys.stderr)


def _newest(archive: Archive, allows_partial: bool) -> tuple[Manifest, list[str]]:
    """Also returns why newer manifests were passed over."""
    skipped: list[str] = []
    for found in archive.newest_first():
        if isinstance(found, Manifest):
            return found, skipped
        if not allows_partial:
            raise found
        skipped.append(str(found).partition(";")[0])
    if skipped:
        raise BackupError(f"no manifest can be used: {skipped[0]}")
    raise BackupError("there is no backup; use the remote.url of a cluster that had remote.backup_interval")


def _fill(config: NodeConfig, archive: Archive, manifest: Manifest, cluster_id: str, claim: PrefixClaimed | None, losses: Losses) -> set[str]:
    """The identity is saved last: without it, no node starts with these logs."""
    files, directory = RealFileSystem(), str(config.data_dir)
    settings = WalSettings(segment_bytes=config.storage.segment_size_bytes)
    store = WalStore.open(files, directory, settings, newest_timestamp, lambda: time.time_ns() // 1_000_000)
    try:
        mark_for_ranges(files, directory)
        store.access.ranges = True
        prefixes = restore(archive, manifest, store, config, BucketAccess(), cluster_id, claim, losses)
    finally:
        store.close()
    identity = as_member(new_identity(config.node_id, secrets.token_hex(16)))
    IdentityStore(files, directory).save(msgspec.structs.replace(identity, cluster_id=cluster_id, generation=0))
    return prefixes


def describe(manifest: Manifest, prefixes: set[str], taken_over: bool, faults: Sequence[str], skipped: Sequence[str] = ()) -> str:
    saved = moment(manifest.time_ms)
    lines = [f"Saved at {saved}, with these faults:" if faults or skipped else f"Complete up to {saved}. No transaction is torn."]
    lines += [f"{reason}, so everything after that time is lost." for reason in skipped]
    if faults:
        lines += [*faults, "Transactions that wrote to these partitions may be torn. No aborted record appears."]
    lines += [f"Tiered records stay in {url}, so keep it. Only their indexes were read; run kraft-ctl remote verify." for url in sorted(prefixes)]
    if taken_over:
        lines.append("The old cluster can no longer change the bucket.")
    elif prefixes:
        advice = "" if faults or skipped else " --take-over prevents that."
        lines.append(f"The old cluster still owns its prefix, and deletes tiered records there if it runs.{advice}")
    return "\n".join(lines) + "\n"
