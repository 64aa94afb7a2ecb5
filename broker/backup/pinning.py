"""Derives the pins on tiered objects from the backups in the bucket (`broker.remote.pins`)."""

from __future__ import annotations

from broker.backup.archive import Archive, BackupError
from broker.remote.bucket import BucketError, Readable


def read_pins(bucket: Readable) -> dict[bytes, int]:
    """Implements `ReadPins`: the newest backup pins each of its partitions from its log start on."""
    try:
        manifest = Archive(bucket).newest()
    except BackupError as error:
        raise BucketError(f"no tiered object is deleted, because {error}") from error
    if manifest is None:
        return {}
    return {group: chain.log_start_offset for group, chain in manifest.chains.items()}
