"""Flushes the journal: one flush at a time for all groups. Also runs background disk work.

A message that depends on an fsync, such as a vote, waits in `_waiting` until that flush is done. It is dropped if it is no longer true by then
(`RaftCore.still_true`). A failed flush stops the node. Background work that lacks space, file descriptors or memory is retried.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from chronik._base.errors import DiskFullError, TemporaryError
from raft.context import Context
from raft.core.message import Message, MessageType
from raft.group import RaftGroup
from raft.peer import NEVER, Peer
from raft.post import Post
from wal.api import Flush, Job, WalStore
from wal.entry import GroupId

log = logging.getLogger("chronik_raft")

BACKGROUND_RETRY_MS: Final = 500
REPORT_EVERY_MS: Final = 60_000
SEAL_AFTER_MS: Final = 200
"""The journal is sealed after this time without a flush. Recovery then knows that the last flush was complete, and reports damage in it."""

Promises = list[tuple[RaftGroup, Message]]


def is_covered(group: RaftGroup, message: Message) -> bool:
    """Whether a flush that did not take all entries makes `message` true. It takes all staged votes and terms, and entries in order."""
    if message.type == MessageType.APPEND_RESPONSE and not message.reject:
        return message.index <= group.log.flushed_index
    return not group.log.controls_staged()


class Flushing:
    """One per driver. Invariant: at most one flush and one background job run at a time."""

    __slots__ = (
        "_background",
        "_behind",
        "_clock",
        "_context",
        "_gather_ms",
        "_groups",
        "_job",
        "_longest_ms",
        "_on_flush",
        "_post",
        "_report_at_ms",
        "_retry_at_ms",
        "_sealed",
        "_started_ms",
        "_starved_ms",
        "_store",
        "_waiting",
    )

    def __init__(
        self, context: Context, groups: dict[GroupId, RaftGroup], store: WalStore, post: Post, on_flush: Callable[[int, int], None], gather_ms: int
    ) -> None:
        """`on_flush(milliseconds, size_bytes)` is called after each flush. `gather_ms`: see `DriverSettings`."""
        self._gather_ms = gather_ms
        self._context = context
        self._clock = context.clock
        self._groups = groups
        self._store = store
        self._post = post
        self._on_flush = on_flush
        self._job: Flush | None = None
        self._started_ms = 0
        self._starved_ms = NEVER  # since when the next flush waits for room in the journal
        self._longest_ms = NEVER  # see `take_longest_ms`
        self._sealed = False
        self._background: Job | None = None
        self._report_at_ms = 0
        self._retry_at_ms = 0
        self._waiting: Promises = []  # for the next flush
        self._behind: Promises = []  # for the running flush

    @property
    def busy(self) -> bool:
        """Whether new entries should wait for the running flush."""
        return self._job is not None and self._clock.now_ms() - self._started_ms < self._gather_ms

    @property
    def out(self) -> bool:
        return self._job is not None

    @property
    def at_rest(self) -> bool:
        """Whether nothing was written for a while."""
        return self._sealed and self._job is None

    @property
    def running_ms(self) -> int:
        """How long the running flush has taken so far."""
        return self._clock.now_ms() - self._started_ms if self._job is not None else 0

    def take_longest_ms(self) -> int:
        """Return the longest flush since the last call, NEVER if there was none. One that still runs, or waits for room in the journal, counts."""
        longest_ms, self._longest_ms = self._longest_ms, NEVER
        if self._job is not None:
            return max(longest_ms, self.running_ms)
        if self._starved_ms != NEVER and self._store.has_staged() and not self._store.disk_full:
            return max(longest_ms, self._clock.now_ms() - self._starved_ms)
        return longest_ms

    def promise(self, group: RaftGroup, messages: list[Message]) -> None:
        """Send `messages` when everything staged so far is durable."""
        self._waiting.extend([(group, message) for message in messages])

    def start(self) -> None:
        """Start a flush of everything staged, unless one is running."""
        if self._job is not None:
            return
        context, store = self._context, self._store
        if not store.has_staged():
            for peer in context.peers.values():
                if peer.data_flushed != peer.data_seen:
                    self._ask_for_more(peer)
            if self._waiting:
                # Everything that these depend on is durable already.
                waiting, self._waiting = self._waiting, []
                self._release(waiting, True)
            return
        job = store.next_flush()
        if job is None:
            if self._starved_ms == NEVER:
                self._starved_ms = self._clock.now_ms()
            if store.disk_full and store.memory_bytes <= store.memory_limit_bytes:
                # A large entry may wait for space. The deletion that frees it must still arrive.
                for peer in context.peers.values():
                    if peer.data_flushed != peer.data_seen:
                        self._ask_for_more(peer)
            return  # the journal is full; background work frees space
        self._starved_ms = NEVER
        self._job = job
        self._sealed = self._sealed and not job.size_bytes  # a seal is a flush without entries
        self._started_ms = self._clock.now_ms()
        self._behind, self._waiting = self._waiting, []
        complete = not store.has_staged()
        seen = [(peer, peer.data_seen) for peer in context.peers.values()]
        context.disk.submit_flush(job, lambda error: self._done(job, seen, complete, error))

    def _ask_for_more(self, peer: Peer) -> None:
        """Let the peer send further data messages. This acknowledges no entry."""
        peer.data_flushed = peer.data_seen
        if not self._context.turn_scheduled:
            self._context.schedule_turn()

    def _done(self, job: Flush, seen: list[tuple[Peer, int]], complete: bool, error: BaseException | None) -> None:
        context, store = self._context, self._store
        if context.stopped:
            return
        try:
            if error is not None:
                raise error
            job.complete()
            self._job = None
            took_ms = self._clock.now_ms() - self._started_ms
            if took_ms > self._longest_ms:
                self._longest_ms = took_ms
            self._on_flush(took_ms, job.size_bytes)
            # Peers send more data only when these numbers rise. If memory is full, they stay until there is room.
            for peer, number in seen if complete or store.memory_bytes <= store.memory_limit_bytes else ():
                peer.data_flushed = max(peer.data_flushed, min(number, peer.data_seen))
            waiting, self._behind = self._behind, []
            self._release(waiting, complete)
            for group_id in job.group_ids():
                group = self._groups.get(group_id)
                if group is not None:
                    group.core.on_flushed()
                    group.machine.on_flushed()
                    context.touched[group_id] = None
            if not context.turn_scheduled:
                context.schedule_turn()
        except BaseException as unexpected:  # noqa: BLE001 - any unexpected error stops the node and is logged
            context.fatal(unexpected)

    def _release(self, waiting: Promises, complete: bool) -> None:
        """Send messages whose fsync is done. `complete`: the flush took everything that was staged."""
        for group, message in waiting:
            if group.closed or not group.core.still_true(message):
                continue
            if not complete and not is_covered(group, message):
                self._waiting.append((group, message))
            elif message.receiver == group.core.replica:
                group.core.step(message, False)  # a message to itself reports to the core that its own vote is durable
                group.touch()
            else:
                self._post.route(group, message)
        if waiting and not self._context.turn_scheduled:
            self._context.schedule_turn()

    def maybe_seal(self, now_ms: int) -> None:
        """Seal the journal if it has been idle for SEAL_AFTER_MS."""
        if not self._sealed and self._job is None and now_ms - self._started_ms > SEAL_AFTER_MS:
            self._sealed = True
            self._store.note_idle()
            self._context.schedule_turn()

    # Background

    def start_background(self, busy: bool) -> None:
        """Start the next background job, unless one is running. `busy`: see `WalStore.next_background`."""
        if self._background is not None or (self._retry_at_ms and self._clock.now_ms() < self._retry_at_ms):
            return
        if self._context.short_of_cpu and self._starved_ms == NEVER:
            return
        job = self._store.next_background(busy)
        if job is not None:
            self._background = job
            self._retry_at_ms = 0
            self._context.disk.submit_background(job, lambda error: self._background_done(job, error))

    def _report(self, error: TemporaryError) -> None:
        """Log why background work waits, at most once a minute. Health shows a full disk already, and only as long as it lasts."""
        now = self._clock.now_ms()
        if now >= self._report_at_ms:
            self._report_at_ms = now + REPORT_EVERY_MS
            log.error("%s", error, extra={"in_health": isinstance(error, DiskFullError)})

    def _background_done(self, job: Job, error: BaseException | None) -> None:
        context = self._context
        if context.stopped:
            return
        self._background = None
        if isinstance(error, TemporaryError):
            self._retry_at_ms = self._clock.now_ms() + BACKGROUND_RETRY_MS
            self._report(error)
            return
        try:
            if error is not None:
                raise error
            job.complete()
        except BaseException as unexpected:  # noqa: BLE001 - any unexpected error stops the node and is logged
            context.fatal(unexpected)
            return
        context.schedule_turn()
