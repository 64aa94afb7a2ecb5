"""Checks that a cluster may write to a prefix. The object `owner` holds the id of that cluster as text, and is never replaced."""

from __future__ import annotations

from contextlib import suppress

from broker.remote.bucket import Bucket, BucketError

OWNER = "owner"


def claim(bucket: Bucket, cluster_id: str) -> None:
    """Call this before the first write. Raises BucketError if the prefix belongs to another cluster."""
    if not bucket.create(OWNER, cluster_id.encode()):
        owner = bucket.get(OWNER)[:100].decode(errors="replace")
        raise BucketError(f"{bucket.url} belongs to cluster {owner!r}, not to {cluster_id!r}; give each cluster its own prefix in remote.url")


def check_rights(bucket: Bucket, unique: str) -> None:
    """Write, read, list and delete one object. Raises BucketError for the first step that fails."""
    name = f"checks/{unique}"
    bucket.put(name, b"first")
    try:
        if bucket.create(name, b"second"):
            raise BucketError(f"{bucket.url} ignores conditional writes, so two clusters could overwrite each other; use a store that has them")
        if name not in [stored.name for stored in bucket.list("checks")]:
            raise BucketError(f"{bucket.url} does not list a new object; use a store with consistent listings")
    except BucketError:
        with suppress(BucketError):
            bucket.delete([name])
        raise
    bucket.delete([name])
