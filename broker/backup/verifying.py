"""Downloads and checks the newest backup, a few objects per step. Loop thread only."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from functools import partial

import msgspec
from crc32c import crc32c

from broker.backup.archive import Archive, BackupError, Manifest, Piece, manifest_name
from broker.remote.bucket import BucketError, MissingObject, Readable
from broker.remote.store import Store

OBJECTS_PER_STEP = 8


class Verified(msgspec.Struct):
    """`next`: where the next step begins, "" after the last. `unusable`: the objects that are missing or damaged, not just out of reach."""

    next: str = ""
    size_bytes: int = 0
    errors: list[str] = []
    unusable: set[str] = set()


class Verifier:
    """Objects are taken in the order of their names, so a check can go on in a newer backup."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._manifest: Manifest | None = None
        self._pieces: dict[str, list[Piece]] = {}
        self._names: list[str] = []

    async def step(self, manifest: Manifest, after: str) -> Verified:
        if manifest is not self._manifest:
            self._pieces = await self._store.on_thread(partial(_by_object, manifest))
            self._manifest, self._names = manifest, sorted(self._pieces)
        at = bisect_right(self._names, after)
        names = self._names[at : at + OBJECTS_PER_STEP]
        found = Verified(names[-1] if at + len(names) < len(self._names) else "")
        checks = {name: partial(_check_data, self._pieces[name]) for name in names}
        if not after:
            checks[manifest_name(manifest.number)] = partial(_check_manifest, manifest.number)
        if not found.next:
            self._manifest, self._pieces, self._names = None, {}, []

        async def check(name: str) -> None:
            try:
                size_bytes = await self._store.read(checks[name])
                found.size_bytes += size_bytes
            except (BackupError, MissingObject) as error:
                found.unusable.add(name)
                found.errors.append(str(error))
            except BucketError as error:
                found.errors.append(str(error))

        await asyncio.gather(*map(check, checks))
        return found


def _by_object(manifest: Manifest) -> dict[str, list[Piece]]:
    found: dict[str, list[Piece]] = {}
    for chain in manifest.chains.values():
        for piece in chain.all_pieces():
            found.setdefault(piece.name, []).append(piece)
    return found


def _check_manifest(number: int, bucket: Readable) -> int:
    Archive(bucket).manifest(number)
    return 0


def _check_data(pieces: list[Piece], bucket: Readable) -> int:
    data = memoryview(bucket.get(pieces[0].name))
    for piece in pieces:
        part = data[piece.position : piece.position + piece.size_bytes]
        if len(part) != piece.size_bytes or crc32c(part) != piece.crc:
            raise BackupError(f"{piece.name} is damaged after position {piece.position}")
    return sum(piece.size_bytes for piece in pieces)
