"""A broker's part of a backup: it notes where the partitions that it leads end, and then uploads them up to there. Loop thread only."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Literal

import msgspec
from crc32c import crc32c

from broker.backup.archive import BackupError, Chain
from broker.backup.saving import Cut, Overtaken, Saver, Upkeep
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.coordinator.transactions.service import TransactionService
from broker.partition.copy_state import PROMOTED
from broker.partition.partition import Partition
from broker.remote.bucket import BucketError
from broker.remote.pins import Pins
from broker.remote.store import Store
from chronik._base.errors import WalError
from raft.api import Clock
from wal.entry import GroupId

Step = Literal["pause", "groups", "records", "schemas", "resume", "save", "end"]
Standing = tuple[int, int, tuple[int, ...]]
"""Of a transaction coordinator: its term, its count of commits, and the producers whose commits lack markers."""
_STEPS: dict[str, Step] = {TRANSACTIONS_TOPIC: "pause", GROUPS_TOPIC: "groups", "_schemas": "schemas"}
CUTS_PER_TURN = 250
PAUSE_MS = 2_000
"""Commits wait for a cut at most this long."""
MARKERS_MS = 200
HOLD_MS = 60_000
"""The logs stay pinned this long after a step."""
FOREVER_MS = 1 << 62


def step_of(topic: str) -> Step:
    return _STEPS.get(topic, "records")


def place_of(store: Store) -> int:
    return crc32c(store.url.encode())


class Request(msgspec.Struct, frozen=True):
    """`place`: checksum of the sender's remote.url. The fields after `hold` are those of `Saver`.

    `hold`: pin the logs, because compaction or the release of tiered records has overtaken this backup.
    """

    attempt: bytes
    place: int
    step: Step
    hold: bool = False
    number: int = 0
    time_ms: int = 0
    complete_ms: int = 0
    chains: dict[bytes, Chain] = {}
    upkeep: Upkeep = Upkeep()


class Response(msgspec.Struct):
    """`ends`: term and last index of each partition. `chains`: the progress. `done`: those that have reached their cuts.

    `overtaken`: those that need a later cut.
    """

    ends: dict[bytes, tuple[int, int]] = {}
    standings: dict[bytes, Standing] = {}
    chains: dict[bytes, Chain] = {}
    done: list[bytes] = []
    overtaken: dict[bytes, str] = {}
    uploaded: str = ""
    error: str = ""


class Source:
    def __init__(
        self,
        partitions: Mapping[GroupId, Partition],
        transactions: TransactionService,
        store: Store,
        pins: Pins,
        clock: Clock,
        new_id: Callable[[], bytes],
    ) -> None:
        self._partitions, self._transactions, self._store, self._clock, self._new_id = partitions, transactions, store, clock, new_id
        self._pins = pins
        self._attempt = b""
        self._cuts: dict[bytes, Cut] = {}
        self._hold = False
        self._saving = 0
        self.written_bytes = 0

    def _update_pin(self) -> None:
        if not self._hold:
            self._pins.unpin_logs()
        elif self._saving:
            self._pins.pin_logs(FOREVER_MS)
        else:
            self._pins.pin_logs(HOLD_MS)

    async def answer(self, _sender: int, payload: bytes) -> bytes:
        request = msgspec.msgpack.decode(payload, type=Request)
        if request.attempt != self._attempt or request.step == "end":
            self._attempt, self._cuts = request.attempt, {}
        self._hold, response = request.hold, Response()
        self._update_pin()
        try:
            if request.place != place_of(self._store):
                raise BackupError("its remote.url differs from that of the other nodes")
            if request.step == "save":
                response = await self._save(request, self._cuts)
            elif request.step == "pause":
                response = await self._pause()
            elif request.step in ("resume", "end"):
                response = self._standings()
                self._transactions.gate.open()
            else:
                response = await self._note(request.step, self._cuts)
        except (BackupError, BucketError, OSError, WalError) as error:
            response = Response(error=str(error) or repr(error))
        return msgspec.msgpack.encode(response)

    async def _pause(self) -> Response:
        """Commits that are under way get a moment to end."""
        gate, deadline_ms = self._transactions.gate, self._clock.now_ms() + MARKERS_MS
        gate.close(PAUSE_MS)
        while gate.running > 0 or any(one[2] for one in self._transactions.commit_standings().values()):
            if self._clock.now_ms() >= deadline_ms:
                break
            await asyncio.sleep(0.002)
        return self._standings()

    def _standings(self) -> Response:
        response, standings = Response(), self._transactions.commit_standings()
        for group, partition in self._partitions.items() if standings else ():
            if partition.topic == TRANSACTIONS_TOPIC and partition.index in standings and partition.leadership()[1]:
                response.standings[group] = standings[partition.index]
                response.ends[group] = (partition.leader_epoch, 0)
        return response

    async def _note(self, step: Step, cuts: dict[bytes, Cut]) -> Response:
        response = Response()
        for group, partition in list(self._partitions.items()):
            if step_of(partition.topic) != step or not partition.leadership()[1]:
                continue
            if partition.config.restoring and partition.copy_state.phase != PROMOTED:
                continue  # if its restore ends during this cut, the cut is repeated
            cut = cuts[group] = Cut.of(partition)
            response.ends[group] = (cut.term, cut.index)
            if len(response.ends) % CUTS_PER_TURN == 0:
                await asyncio.sleep(0)
        return response

    async def _save(self, request: Request, cuts: dict[bytes, Cut]) -> Response:
        """A partition that fails does not cost the progress of the others."""
        saver = Saver(self._store, self._new_id, request.number, request.time_ms, request.complete_ms, request.upkeep)
        response = Response()
        self._saving += 1
        self._update_pin()
        try:
            for group, chain in request.chains.items():
                if group not in cuts or cuts is not self._cuts:
                    raise BackupError("it has restarted, or another backup has begun")
                if saver.full:
                    break
                try:
                    await self._extend(saver, chain, cuts[group], response)
                except Overtaken as error:
                    response.overtaken[group] = str(error)
                except BackupError as error:
                    response.error = response.error or str(error)
            await saver.flush()
        finally:
            self._saving -= 1
            self._update_pin()
        self.written_bytes += saver.size_bytes
        response.uploaded = saver.last_name
        return response

    async def _extend(self, saver: Saver, chain: Chain, cut: Cut, response: Response) -> None:
        group = cut.partition.group_id
        try:
            self._check_present(cut)
            chain = await saver.extend(chain, cut)
        finally:
            self._check_present(cut)
        response.chains[group] = chain
        if not chain.reader_term:
            cut.check(chain)
            response.done.append(group)

    def _check_present(self, cut: Cut) -> None:
        if self._partitions.get(cut.partition.group_id) is not cut.partition:
            raise Overtaken(f"{cut.name} was moved or deleted during the backup")
