"""The record of the cluster that may write to a prefix (docs/formats/remote.md). Functions block.

Records are numbered and created conditionally, so each has one successor. A cluster owns the prefix while it knows the token of the newest.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from broker.remote.bucket import DELETES_PER_REQUEST, Bucket, BucketError, is_directory

OWNERS = "owners/"
KEPT = 3
"""A reader that has just listed the newest record still finds it."""
TIDY_EVERY = 100
"""Only every so many records list all older ones. A store that refuses deletions may hold many of them."""


class Owner(msgspec.Struct, frozen=True):
    """`origin`: the id of the cluster that the owner began as, before any restore or forced recovery."""

    number: int
    token: str
    cluster_id: str
    origin: str
    address: str


def _name(number: int) -> str:
    return f"{OWNERS}{number:012}"


def _names(bucket: Bucket, first: int) -> list[str]:
    """The records from the number `first` on."""
    found = bucket.list(OWNERS, after=_name(first - 1) if first > 1 else "")
    return [one.name for one in found if one.name.removeprefix(OWNERS).isdecimal()]


def _decode(bucket: Bucket, name: str) -> Owner:
    try:
        return msgspec.json.decode(bucket.get(name), type=Owner)
    except msgspec.MsgspecError as error:
        advice = f"make sure that only this cluster uses the prefix, delete {OWNERS}, and run chronik remote take-over"
        raise BucketError(f"{bucket.url}/{name} is damaged; {advice}") from error


def read_owner(bucket: Bucket, last_number: int = 0) -> Owner | None:
    """Return the newest record. `last_number`: that of a record which was read before; it only shortens the listing."""
    names = _names(bucket, last_number)
    if last_number and not names:
        names = _names(bucket, 0)
    return _decode(bucket, names[-1]) if names else None


def write_owner(bucket: Bucket, owner: Owner) -> Owner:
    """Try to add `owner`, and return the newest record. The number may have been free only because its record was deleted."""
    name = _name(owner.number)
    created = bucket.create(name, msgspec.json.encode(owner))
    names = _names(bucket, owner.number - KEPT if owner.number % TIDY_EVERY else 0)
    if not names:
        raise BucketError(f"{bucket.url} does not list a new object; use a store with consistent listings")
    if not created or names[-1] != name:
        return _decode(bucket, names[-1])
    if is_directory(bucket.url) and owner.number > 1 and names == [name]:
        bucket.delete(names)  # it would make the place of a lost mount pass for the prefix
        raise BucketError(f"{bucket.url} has lost its owner records while the next one was written")
    with suppress(BucketError):  # a missing right to delete must not stop uploads
        bucket.delete(names[:-KEPT][:DELETES_PER_REQUEST])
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
