"""Runs the continuous backup on a node, and reports when it is behind."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import cast

import msgspec

from broker.backup.archive import BackupError, Manifest, NodeSettings
from broker.backup.node_settings import note_settings
from broker.backup.rounds import RoundContext, Rounds
from broker.backup.source import Source
from broker.coordinator.transactions.service import TransactionService
from broker.io.tasks import OneAtATime
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_3, RELEASE_0_4, is_finalized
from broker.metadata.restores import backups_in_use, without_restoring
from broker.metrics import Family, counter, gauge
from broker.node.parts.backup_care import BackupCare
from broker.node.parts.base import NodeBase
from broker.node.parts.remote import Remote
from broker.partition.partition import Partition
from broker.remote.bucket import BucketError
from wal.entry import GroupId
from wal.troubles import UNTIL_CLEARED, Trouble

log = logging.getLogger("chronik_cluster")

METHOD_BACKUP, METHOD_VERIFY = "backup.step", "backup.verify"
METHOD_NOW, METHOD_FAULTS = "backup.now", "backup.faults"
BEHIND = Trouble("backup_behind", "mend the cause; check [remote] on all nodes (docs/operations/backup.md)", expires_ms=UNTIL_CLEARED)
RETRY_MS = 5_000
AGAIN_MS = 500
GRACE_MS = 10_000
NOT_FINALIZED = "backups begin after chronik upgrade finalize"


def keeping_note(image: MetadataImage) -> str:
    """Why remote.backup_keep may not hold, or ""."""
    if is_finalized(image, RELEASE_0_4):
        return ""
    return "Until chronik upgrade finalize, older backups are not safe: a node of 0.3.0 deletes them, or their tiered objects."


class Made(msgspec.Struct, frozen=True):
    """The answer to a request for a backup. With an `error`, none is complete."""

    number: int = 0
    time_ms: int = 0
    size_bytes: int = 0
    error: str = ""


class Backups:
    """`controls`: this node leads `__meta` with a lease. `_since_ms`: when its leadership began, or the upgrade was finalized.

    `_requests`: the operators who wait for a backup that begins after their request.
    """

    def __init__(
        self,
        base: NodeBase,
        partitions: Mapping[GroupId, Partition],
        transactions: TransactionService,
        remote: Remote,
        controls: Callable[[], bool],
        alive: Callable[[], Collection[int]],
    ) -> None:
        self._base, self._controls = base, controls
        self._source = Source(partitions, transactions, remote.saving_store, remote.pins, base.clock, base.random_id)
        store = remote.backup_store
        self._context = RoundContext(
            store, self._image, lambda: {base.node_id, *alive()}, self._call, base.wall_time_ms, base.random_id, self._node_settings
        )
        self._remote = remote
        self._care: BackupCare | None = None
        self._requests: list[asyncio.Future[Made | None]] = []
        self._saving = OneAtATime(base.tasks.spawn)
        self._term = self._next_ms = self._since_ms = self._ended_ms = self._failures = 0
        self._failure = self._behind = ""
        base.links.serve(METHOD_BACKUP, self._source.answer)
        base.links.serve(METHOD_VERIFY, self.verify)
        base.links.serve(METHOD_NOW, self.make_now)
        base.links.serve(METHOD_FAULTS, self.faults)

    @property
    def _rounds(self) -> Rounds | None:
        return self._care.rounds if self._care is not None else None

    @property
    def _interval_ms(self) -> int:
        return self._base.remote.backup_interval_ms

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        base = self._base
        is_in_charge = base.machine.serving and self._interval_ms > 0
        is_unchanged = self._term == base.machine.term and self._context.keep_ms == base.remote.backup_keep_ms
        if self._care is not None and not (is_in_charge and is_unchanged):
            self._resign(self._care)
        if not is_in_charge:
            self._context.leaderless.keep_only(self._is_leaderless)
            return
        if self._care is None:
            self._context = replace(self._context, keep_ms=base.remote.backup_keep_ms)
            self._care = BackupCare(base, self._remote, Rounds(self._context), self._in_use)
            self._term = base.machine.term
            self._since_ms = now_ms
            self._next_ms = 0
        if not is_finalized(base.image(), RELEASE_0_3):
            self._since_ms = now_ms  # this is no problem in health, for which each step of the upgrade waits
            return
        if self._controls():
            self._maybe_save(self._care, now_ms)
            self._care.run(now_ms)
        self._behind = self._why_behind(self._care, now_ms)
        if self._behind:
            base.troubles.report(BEHIND, self._behind)
        else:
            base.troubles.clear(BEHIND)

    def _is_leaderless(self, group: bytes) -> bool:
        leader, _ = self._base.leaders.leader_of(GroupId(group))
        return leader < 0 and group[:16] in self._base.image().topics_by_id

    def _resign(self, care: BackupCare) -> None:
        care.stop()
        self._care = None
        self._failure = self._behind = ""
        self._base.troubles.clear(BEHIND)
        _answer(self._requests, None)

    def _maybe_save(self, care: BackupCare, now_ms: int) -> None:
        """A repair does not wait for the interval, but is not repeated at once either: its partition may have no leader."""
        rounds = care.rounds
        needs_repair = bool(rounds.unusable) and not rounds.stale and not self._failure
        is_urgent = (needs_repair or bool(self._requests)) and now_ms >= self._ended_ms + AGAIN_MS
        self._next_ms = min(self._next_ms, now_ms + self._interval_ms)  # another node may have brought a shorter interval
        if (now_ms >= self._next_ms or is_urgent) and self._saving.maybe_start(partial(self._save, care)):
            self._next_ms = now_ms + self._interval_ms

    def _why_behind(self, care: BackupCare, now_ms: int) -> str:
        rounds = care.rounds
        age_ms = self._age_ms(rounds)
        if tiered_loss := care.checker.tiered_loss():
            return f"no restore is whole, because {tiered_loss}; put it back, or delete its records"
        if rounds.stale and not self._failure:
            more = f" and {len(rounds.stale) - 1} more partitions" if len(rounds.stale) > 1 else ""
            return f"the backup goes on without {rounds.stale[0]}{more}, for which no leader answers; a restore may tear transactions there"
        if age_ms > 2 * self._interval_ms + GRACE_MS and now_ms > self._since_ms + GRACE_MS:
            return f"no backup for {age_ms // 1000} s: {self._obstacle(rounds)}"
        if rounds.unusable:
            return f"{min(rounds.unusable)} is missing or damaged, so no restore is whole until the next backup"
        return ""

    def _obstacle(self, rounds: Rounds) -> str:
        return rounds.obstacle or self._failure or "the upload is still running"

    def _age_ms(self, rounds: Rounds) -> int:
        """Without a known backup, the age counts from the election."""
        base = self._base
        return max(0, base.wall_time_ms() - rounds.complete_ms) if rounds.complete_ms else base.clock.now_ms() - self._since_ms

    def status(self) -> dict[str, object] | None:
        """None unless this node is the controller. A backup that is known to lack an object has no age."""
        care = self._care
        if care is None:
            return None
        rounds = care.rounds
        image = self._base.image()
        is_damaged = bool(rounds.unusable or care.checker.tiered_loss())
        problem = self._why_behind(care, self._base.clock.now_ms()) or self._failure or care.check_failure
        return {
            "interval_ms": self._interval_ms,
            "age_ms": self._age_ms(rounds) if rounds.complete_ms and not is_damaged else None,
            "size_bytes": rounds.size_bytes,
            "problem": problem if is_finalized(image, RELEASE_0_3) else NOT_FINALIZED,
            "damaged": is_damaged,
            "keep_ms": self._context.keep_ms,
            "note": keeping_note(image),
        }

    async def faults(self, _sender: int, _payload: bytes) -> bytes:
        """Answers, by number, why backups are known not to restore."""
        if self._care is None:
            return msgspec.msgpack.encode({})
        checker = self._care.checker
        faults = dict(checker.faults)
        last = self._care.rounds.last
        if last is not None and (fault := _fault_of_newest(self._care)):
            faults[last.number] = fault
        return msgspec.msgpack.encode(faults)

    async def make_now(self, _sender: int, payload: bytes) -> bytes:
        """`payload`: the timeout in ms. Answers `Made`, or None unless this node is the controller."""
        care = self._care
        if care is None:
            return msgspec.msgpack.encode(None)
        if not is_finalized(self._base.image(), RELEASE_0_3):
            return msgspec.msgpack.encode(Made(error=NOT_FINALIZED))
        request: asyncio.Future[Made | None] = asyncio.get_running_loop().create_future()
        self._requests.append(request)
        try:
            await asyncio.wait([request], timeout=msgspec.msgpack.decode(payload, type=int) / 1000)
        finally:
            self._requests.remove(request)
        return msgspec.msgpack.encode(request.result() if request.done() else Made(error=self._obstacle(care.rounds)))

    async def verify(self, _sender: int, after: bytes) -> bytes:
        """Answers None unless this node is the controller."""
        if self._rounds is None:
            return msgspec.msgpack.encode(None)
        found = await self._rounds.verify(after.decode())
        return msgspec.msgpack.encode({"next": found.next, "size_bytes": found.size_bytes, "errors": found.errors})

    def families(self) -> Iterator[Family]:
        yield counter("chronik_backup_written_bytes_total", "Bytes of partitions written to the backup.", self._source.written_bytes)
        yield counter("chronik_backup_failures_total", "Attempts to make a backup that have failed.", self._failures)
        if (rounds := self._rounds) is not None:
            text = "Time since the backup was complete (reported by the controller)."
            yield gauge("chronik_backup_age_seconds", text, self._age_ms(rounds) / 1000)
            yield gauge("chronik_backup_bytes", "Bytes that a restore downloads (reported by the controller).", rounds.size_bytes)

    def _image(self) -> MetadataImage:
        if not self._controls():
            raise BackupError("this node is no longer the controller")
        return without_restoring(self._base.image())

    def _in_use(self) -> set[int]:
        """The numbers of the backups that restores of topics are reading."""
        self._image()
        return backups_in_use(self._base.image())

    def _node_settings(self, image: MetadataImage) -> NodeSettings:
        return note_settings(self._base.config, image.broker_configs, self._base.settings)

    async def _call(self, broker: int, payload: bytes, timeout_ms: int) -> bytes:
        if broker == self._base.node_id:
            return await self._source.answer(broker, payload)
        return await self._base.links.call(broker, METHOD_BACKUP, payload, timeout_ms)

    async def _save(self, care: BackupCare) -> None:
        base = self._base
        requests = [one for one in self._requests if not one.done()]
        try:
            if requests:
                _answer(requests, await _make_checked(care))
            else:
                await care.rounds.run()
            self._failure = ""
        except (BackupError, BucketError) as error:
            if care is not self._care:
                return
            if str(error) != self._failure:
                log.warning("The backup has failed and is tried again: %s", error)
            self._next_ms = min(self._next_ms, base.clock.now_ms() + (RETRY_MS if not self._failure else 12 * RETRY_MS))
            self._failure = str(error)
            self._failures += 1
        finally:
            self._ended_ms = base.clock.now_ms()


async def _make_checked(care: BackupCare) -> Made:
    """Make a backup without relying on what is known of the bucket. Raises BackupError and BucketError."""
    rounds = care.rounds
    await rounds.load()
    await care.checker.check_data()
    await rounds.run(requested=True)
    try:
        await care.checker.check_tiered(0)
    except BucketError as error:
        return Made(error=f"its tiered objects cannot be checked: {error}")
    if rounds.stale:
        return Made(error=f"no leader of {rounds.stale[0]} answers, so the backup lacks its newest records")
    if fault := _fault_of_newest(care):
        return Made(error=fault)
    last = cast(Manifest, rounds.last)
    return Made(last.number, last.time_ms, rounds.size_bytes)


def _fault_of_newest(care: BackupCare) -> str:
    if care.rounds.unusable:
        return f"{min(care.rounds.unusable)} is missing or damaged"
    return care.checker.tiered_loss()


def _answer(requests: Iterable[asyncio.Future[Made | None]], made: Made | None) -> None:
    for request in requests:
        if not request.done():
            request.set_result(made)
