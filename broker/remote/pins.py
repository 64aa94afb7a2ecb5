"""Pins protect what a backup needs. The backup sets them; tiering and compaction ask before they remove anything. Loop thread only.

The logs of this node are pinned in memory, while a backup catches up. Tiered objects are pinned in the bucket, by the manifests that point to them.
Those pins therefore hold on every node, across restarts, and however old the backup is.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from broker.remote.bucket import Readable
from broker.remote.spans import Span, generation_of
from broker.remote.store import Store
from raft.api import Clock


class Pinned(NamedTuple):
    """`offsets`: the first pinned one of each partition, by its group id. `growing`: further backups are made. `histories`: of the backups.

    `trees`: the spans of each partition in the oldest backup that pins it. `newest`: the number of the newest backup, or 0.
    """

    offsets: Mapping[bytes, int]
    growing: bool = True
    histories: frozenset[int] = frozenset()
    trees: Mapping[bytes, Sequence[Span]] = {}
    newest: int = 0

    def topics(self) -> set[bytes]:
        """Return the ids of the topics that have pinned objects."""
        return {group[:16] for group in self.offsets}

    def is_final_since(self, earlier: Pinned) -> bool:
        """Whether no backup can still appear that was being published when `earlier` was read.

        Such a backup has the next number, and each number is published once.
        """
        return not self.growing or self.newest > earlier.newest


ReadPins = Callable[[Readable], Pinned]
"""Blocks, and raises BucketError."""
NOTHING = Pinned({}, growing=False)


class Pins:
    """One per node. `read` is None without a bucket. `grace_ms`: how long deleted records keep their objects even without a pin.

    `history` returns that of this cluster, in the form of `Pinned.histories`.
    """

    def __init__(self, store: Store, clock: Clock, read: ReadPins | None = None, grace_ms: int = 0, history: Callable[[], int] = int) -> None:
        self._store = store
        self._clock = clock
        self._read = read
        self._history = history
        self.grace_ms = grace_ms
        self._logs_until_ms = 0
        self._lock = asyncio.Lock()
        self._pinned = NOTHING
        self._fresh_until_ms = 0

    def pin_logs(self, duration_ms: int) -> None:
        """Replace the pin on the logs of this node. It ends by itself, because the backup's leader may be lost."""
        self._logs_until_ms = self._clock.now_ms() + duration_ms

    def unpin_logs(self) -> None:
        self._logs_until_ms = 0

    @property
    def logs_pinned(self) -> bool:
        """Whether compaction and the release of tiered records must wait."""
        return self._clock.now_ms() < self._logs_until_ms

    async def deletable_below(self, group: bytes, offset: int) -> int:
        """The highest offset up to `offset` below which no object of the partition is pinned. Raises BucketError."""
        pinned = await self._load()
        unknown = 0 if pinned.growing else offset  # a partition that is in no backup yet may be in one that is being uploaded
        return min(offset, pinned.offsets.get(group, unknown))

    async def oldest_tree(self, group: bytes, own: Sequence[Span]) -> Sequence[Span]:
        """`own`, or the spans of a backup that has seen less thinning. Empty if that is unknown. Raises BucketError."""
        if await self.spares_orphans():
            return ()
        pinned = await self._load()
        return min(pinned.trees.get(group, () if pinned.growing else own), own, key=generation_of)

    async def current(self) -> Pinned:
        """Read the pins anew: a later backup may have added a topic. Raises BucketError."""
        return await self._load(fresh=True)

    async def spares_orphans(self) -> bool:
        """Whether a backup from before a takeover is kept. It may point to other objects for the same offsets. Raises BucketError."""
        pinned = await self._load()
        return not pinned.histories <= {self._history()}

    async def _load(self, fresh: bool = False) -> Pinned:
        """Outdated offsets are safe, because later backups only raise them."""
        if self._read is None:
            return NOTHING
        async with self._lock:
            now_ms = self._clock.now_ms()
            if fresh or now_ms >= self._fresh_until_ms:
                self._pinned = await self._store.read(self._read)
                may_be_unmounted = self._pinned.growing and not self._pinned.offsets and not self._pinned.histories
                self._fresh_until_ms = now_ms if may_be_unmounted else now_ms + self._store.limits.pins_fresh_ms
        return self._pinned
