"""The cluster's prefix, as tiering and backup use it. Every change is preceded by the owner check. Loop thread only."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from operator import methodcaller
from typing import Protocol, TypeVar

from broker.remote.bucket import DELETES_PER_REQUEST, Bucket, BucketError, Readable, TransientError, is_directory
from broker.remote.requests import Requests

DELETES_PER_CHECK = DELETES_PER_REQUEST
RETRY_PAUSE_S = 5
_T = TypeVar("_T")


class OwnerCheck(Protocol):
    async def check(self, *, fresh: bool) -> None:
        """Raise BucketError unless this cluster owns the prefix. With `fresh`, a lease that is still valid does not count."""


class Store:
    """Tiering, a backup's rounds and its uploads have one each, which counts their `written_bytes`. All failures are BucketErrors."""

    def __init__(self, requests: Requests, owner: OwnerCheck) -> None:
        self._requests = requests
        self._owner = owner
        self.url = requests.url
        self.limits = requests.limits
        self.memory = requests.memory
        self.on_thread = requests.on_thread
        self.written_bytes = 0

    async def read(self, work: Callable[[Readable], _T]) -> _T:
        return await self._requests.call(work)

    async def names(self, folder: str) -> list[str]:
        return await self.read(lambda bucket: [one.name for one in bucket.list(folder)])

    async def folders(self, folder: str) -> list[str]:
        return [f"{folder}/{name}" for name in await self.read(lambda bucket: bucket.folders(folder))]

    async def check_owner(self, *, fresh: bool) -> None:
        """Check before costly work, or with `fresh` before a `write` that replaces or deletes something."""
        await self._owner.check(fresh=fresh)

    async def write(self, work: Callable[[Bucket], _T]) -> _T:
        """Run `work` under the owner's lease."""
        await self._owner.check(fresh=False)
        result = await self._requests.call(work)
        if is_directory(self.url):
            await self._owner.check(fresh=True)  # nothing may point to a file in the place of a lost mount
        return result

    async def put(self, name: str, data: bytes, retries: int = 0) -> None:
        """Upload an object under a name that no other data will ever have. `retries` are in addition to those of `Bucket`."""
        try:
            await self.write(lambda bucket: bucket.put(name, data))
        except BucketError as error:
            if not retries:
                raise
            if isinstance(error, TransientError):
                await asyncio.sleep(RETRY_PAUSE_S)
            await self.put(name, data, retries - 1)
        else:
            self.written_bytes += len(data)

    async def delete(self, names: Sequence[str]) -> None:
        """Delete in batches, and in no order within one. A lease is not enough here, because a new owner may need the objects."""
        for at in range(0, len(names), DELETES_PER_CHECK):
            some = names[at : at + DELETES_PER_CHECK]
            await self._owner.check(fresh=True)
            await self._requests.call(methodcaller("delete", some))
