"""Runs handlers in a test until their topics have no due value left."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime

from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.retries import is_retriable
from chronik._kafka.sharing import DELIVER_AT
from chronik._topics.errors import translated
from chronik._topics.handlers import handlers_of
from chronik._topics.running import working
from chronik._topics.worker import Failure, Worker
from chronik.testing.records import Record

POLL_S = 0.02
__tracebackhide__ = True  # as in `cluster`
ReadRecords = Callable[[str], list[Record]]


async def run_handlers(functions: Sequence[object], read_records: ReadRecords, check: bool, timeout_s: float) -> list[BaseException]:
    """See `Cluster.run`."""
    failures: list[Failure] = []
    async with working(handlers_of(functions), failures.append) as workers:
        left = await _wait_until_idle(workers, read_records, timeout_s)
        if left:
            for worker in workers:
                worker.cancel()
    if left:
        raise AssertionError(f"after {timeout_s:g} s, {left}") from (failures[-1].error if failures else None)
    dead = [one.error for one in failures if one.is_dead]
    if check and dead:
        dead[0].add_note(f"Dead letters in this run: {len(dead)}. With check=False, kafka.run returns the exceptions instead.")
        raise dead[0]
    return [one.error for one in failures]


async def _wait_until_idle(workers: Sequence[Worker], read_records: ReadRecords, timeout_s: float) -> str:
    """Returns what is left after the timeout, or "". One handler can send to another, so none may have worked during the last look."""
    end_s = time.monotonic() + timeout_s
    while True:
        finished = sum(worker.finished for worker in workers)
        reasons = [await asyncio.to_thread(_unfinished, worker, read_records) for worker in workers]
        has_worked = any(worker.busy for worker in workers) or sum(worker.finished for worker in workers) != finished
        left = "; ".join(filter(None, reasons)) or ("the handlers still work" if has_worked else "")
        if not left or time.monotonic() >= end_s:
            return left
        await asyncio.sleep(POLL_S)


def _unfinished(worker: Worker, read_records: ReadRecords) -> str:
    """Says what the worker's group has yet to do, apart from delayed values."""
    handler = worker.handler
    with translated(), worker.link.client() as client:
        try:
            count = len(client.topic(handler.topic).partitions)
            positions = share_groups.positions(client, handler.group.name)
        except ClientError as error:
            if not is_retriable(error):
                raise
            return str(error)
    own = {number: position for (topic, number), position in positions.items() if topic == handler.topic and position.lag is not None}
    if len(own) < count:
        trouble = worker.troubles.lasting(time.monotonic())
        return f"{handler.name} has not begun to read {handler.topic}" + ("" if trouble is None else f": {trouble}")
    lag = sum(position.lag or 0 for position in own.values())
    if lag and not worker.busy:
        now = datetime.now(UTC)
        lag -= sum(_is_delayed(one, now) for one in read_records(handler.topic) if one.partition in own and one.offset >= own[one.partition].offset)
    return f"{handler.name} has values of {handler.topic} left: {lag}" if lag > 0 else ""


def _is_delayed(record: Record, now: datetime) -> bool:
    """Knows the form that `Topic` writes."""
    try:
        return datetime.fromisoformat((dict(record.headers).get(DELIVER_AT) or b"").decode()) > now
    except (ValueError, TypeError):
        return False
