"""A broker's part of a backup: it notes where the partitions that it leads end, and then uploads them up to there. Loop thread only."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Literal, cast

import msgspec

from broker.backup.archive import BackupError, Chain
from broker.backup.saving import Cut, Saver
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.coordinator.runtime.shard import Shard
from broker.coordinator.transactions.machine import TransactionMachine
from broker.partition.partition import Partition
from broker.remote.bucket import Bucket, BucketError
from broker.remote.threads import on_thread
from wal.api import ReadJob, StartState
from wal.entry import GroupId
from wal.errors import WalError

Step = Literal["transactions", "groups", "records", "schemas", "save"]
Standing = tuple[int, int, int, int]
"""State, producer id, epoch and start time of a transaction."""
_STEPS: dict[str, Step] = {TRANSACTIONS_TOPIC: "transactions", GROUPS_TOPIC: "groups", "_schemas": "schemas"}
CUTS_PER_TURN = 250


def step_of(topic: str) -> Step:
    return _STEPS.get(topic, "records")


class Request(msgspec.Struct, frozen=True):
    """`place`: checksum of the sender's remote.url."""

    attempt: bytes
    place: int
    step: Step
    number: int = 0
    chains: dict[bytes, Chain] = {}


class Response(msgspec.Struct):
    """`ends`: term and last index of each partition."""

    ends: dict[bytes, tuple[int, int]] = {}
    transactions: dict[str, Standing] = {}
    chains: dict[bytes, Chain] = {}
    error: str = ""


async def _read(partition: Partition, job: ReadJob) -> None:
    done: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
    partition.group.read(job, done.set_result)
    if error := await asyncio.shield(done):
        raise error


def _cut(partition: Partition) -> Cut:
    log, read = partition.group.log, partial(_read, partition)
    if partition.observer is not None:
        index = partition.capture().index
        return Cut(log, index, read, {}, StartState(index, partition.leader_epoch, partition.high_watermark, b"", partition.observer.capture()))
    segments = {segment.number: segment.end_offset for segment in log.segments()} if partition.config.compacted else {}
    return Cut(log, log.committed_index, read, segments, tiered_offset=partition.tier.end_offset)


class Source:
    def __init__(self, partitions: Mapping[GroupId, Partition], bucket: Callable[[], Bucket], place: int) -> None:
        self._partitions = partitions
        self._bucket = bucket
        self._place = place
        self._attempt = b""
        self._cuts: dict[bytes, Cut] = {}

    async def answer(self, _sender: int, payload: bytes) -> bytes:
        request = msgspec.msgpack.decode(payload, type=Request)
        if request.attempt != self._attempt:
            self._attempt, self._cuts = request.attempt, {}
        try:
            if request.place != self._place:
                raise BackupError("its remote.url differs from that of the other nodes")
            response = await (self._save(request, self._cuts) if request.step == "save" else self._note(request.step, self._cuts))
        except (BackupError, BucketError, OSError, WalError) as error:
            response = Response(error=str(error) or repr(error))
        return msgspec.msgpack.encode(response)

    async def _note(self, step: Step, cuts: dict[bytes, Cut]) -> Response:
        response = Response()
        for group, partition in list(self._partitions.items()):
            if step_of(partition.topic) != step or not partition.leadership()[1]:
                continue
            if step == "transactions":
                machine = cast(TransactionMachine, cast(Shard, partition.observer).machine)
                for name, one in machine.transactions.items():
                    response.transactions[name] = (one.state, one.producer_id, one.epoch, one.started_ms)
                response.ends[group] = (partition.leader_epoch, 0)
            else:
                cuts[group] = _cut(partition)
                response.ends[group] = (partition.leader_epoch, cuts[group].last_index)
            if len(response.ends) % CUTS_PER_TURN == 0:
                await asyncio.sleep(0)
        return response

    async def _save(self, request: Request, cuts: dict[bytes, Cut]) -> Response:
        saver, response = Saver(await on_thread(self._bucket), request.number), Response()
        for group, chain in request.chains.items():
            if group not in cuts or cuts is not self._cuts:
                raise BackupError("it has restarted, or another backup has begun")
            cut = cuts.pop(group)
            saved = response.chains[group] = await saver.extend(chain, cut)
            partition = self._partitions.get(GroupId(group))
            if partition is None or partition.group.log is not cut.log:
                raise BackupError(f"{cut.log.topic}-{cut.log.partition} was moved or deleted during the backup")
            if cut.state is None and saved.start is not None and saved.start.end_offset > max(partition.log_start_offset, cut.tiered_offset):
                raise BackupError(f"records of {partition.topic}-{partition.index} have left the disk during the backup")
        await saver.flush()
        return response
