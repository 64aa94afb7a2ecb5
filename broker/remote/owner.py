"""The record of the cluster that may write to a prefix (docs/formats/remote.md). Functions block.

Records are numbered and created conditionally, so each has one successor. A cluster owns the prefix while it knows the token of the newest.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from broker.remote.bucket import Bucket, BucketError

OWNERS = "owners/"
KEPT = 3
"""A reader that has just listed the newest record still finds it."""


class Owner(msgspec.Struct, frozen=True):
    """`origin`: the id of the cluster that the owner began as, before any restore or forced recovery."""

    number: int
    token: str
    cluster_id: str
    origin: str
    address: str


def _names(bucket: Bucket) -> list[str]:
    return [one.name for one in bucket.list(OWNERS) if one.name.removeprefix(OWNERS).isdecimal()]


def _decode(bucket: Bucket, name: str) -> Owner:
    try:
        return msgspec.json.decode(bucket.get(name), type=Owner)
    except msgspec.MsgspecError as error:
        raise BucketError(f"{bucket.url}/{name} is damaged; make sure that only this cluster uses the prefix, and delete {OWNERS}") from error


def read_owner(bucket: Bucket) -> Owner | None:
    names = _names(bucket)
    return _decode(bucket, names[-1]) if names else None


def write_owner(bucket: Bucket, owner: Owner) -> Owner:
    """Try to add `owner`, and return the newest record. The number may have been free only because its record was deleted."""
    name = f"{OWNERS}{owner.number:012}"
    created = bucket.create(name, msgspec.json.encode(owner))
    names = _names(bucket)
    if not names:
        raise BucketError(f"{bucket.url} does not list a new object; use a store with consistent listings")
    if not created or names[-1] != name:
        return _decode(bucket, names[-1])
    with suppress(BucketError):  # a missing right to delete must not stop uploads
        bucket.delete(names[:-KEPT])
    return owner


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
