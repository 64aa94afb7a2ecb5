"""Lets a helper process do the work of a pass (`broker.partition.cleaning.helper`). The steps only send requests and look for answers."""

from __future__ import annotations

import errno
from collections.abc import Callable

import msgspec

from broker.io.helper import Channel
from broker.partition.cleaning.compaction import Plan
from broker.partition.cleaning.helper import Failed, Rewrite, Rewritten, Scan, Scanned
from broker.partition.cleaning.last_markers import Census
from broker.partition.cleaning.work import Limits, Steps
from wal.api import GroupLog, RewriteJob
from wal.entry import Buffer

Answer = Scanned | Rewritten | Failed

POLL_MS = 20
SILENT_MS_MAX = 300_000
"""The process reports more often, except while it fsyncs a segment on a very slow disk."""
_answers = msgspec.msgpack.Decoder(Answer)


class _Request:
    """A request as steps: the first sends it, the others look for the answer."""

    __slots__ = ("_check", "_done", "_message", "_sent", "_silent_ms", "_work")

    def __init__(self, work: HelperWork, message: Scan | Rewrite, check: Callable[[], None], done: Callable[[Answer], None]) -> None:
        """`check` raises an error when the answer is no longer wanted."""
        self._work = work
        self._message = message
        self._check = check
        self._done = done
        self._sent = False
        self._silent_ms = 0

    def step(self) -> bool:
        self._check()
        channel = self._work.channel()
        if not self._sent:
            self._sent = True
            channel.send(msgspec.msgpack.encode(self._message))
        data = channel.poll()
        if data:
            self._done(_answers.decode(data))
            return True
        self._silent_ms = self._silent_ms + POLL_MS if data is None else 0
        if self._silent_ms > SILENT_MS_MAX:
            raise TimeoutError(errno.ETIMEDOUT, f"the process has reported nothing for {SILENT_MS_MAX // 1000} s")
        return False


class HelperWork:
    """See `broker.partition.cleaning.work.Work`."""

    __slots__ = ("_census", "_channel", "_end_offset", "_limits", "_plan", "_settled", "_start", "_warn", "pause_ms")

    def __init__(self, plan: Plan, limits: Limits, start: Callable[[], Channel], warn: Callable[[str], None]) -> None:
        """`start` starts a process; it blocks and is called on a disk thread."""
        self.pause_ms = POLL_MS
        self._plan = plan
        self._limits = limits
        self._start = start
        self._warn = warn
        self._channel: Channel | None = None
        self._end_offset = plan.start_offset
        self._settled: list[int] = []
        self._census: Census | None = None

    def channel(self) -> Channel:
        if self._channel is None:
            self._channel = self._start()
        return self._channel

    def scan(self, log: GroupLog, first_index: int, stop_index: int, end_offset: int) -> Steps:
        job = log.sealed.scan_job(first_index, stop_index, lambda *_: False)
        message = Scan(self._plan, self._limits.max_table_bytes, self._limits.bytes_per_second, job.order(), end_offset, self._limits.patience_s)
        return _Request(self, message, lambda: None, self._answered)

    def _answered(self, answer: Answer) -> None:
        if isinstance(answer, Failed):
            raise answer.error()
        for text in answer.warnings:
            self._warn(text)
        if isinstance(answer, Scanned):
            self._end_offset = answer.end_offset
        else:
            self._settled = answer.settled
            self._census = answer.census

    def scanned(self) -> int:
        return self._end_offset

    def rewrite(self, log: GroupLog, first_index: int, stop_index: int, whole: bool, is_last: bool) -> tuple[RewriteJob, Steps] | None:
        job = log.sealed.rewrite_job(first_index, stop_index, _Elsewhere(), whole)
        if job is None:
            return None

        def written(answer: Answer) -> None:
            self._answered(answer)
            if isinstance(answer, Rewritten):
                job.take(answer.result)

        return job, _Request(self, Rewrite(job.order(), is_last), job.check_log, written)

    def settled(self) -> list[int]:
        return self._settled

    def census(self) -> Census | None:
        return self._census

    def close(self) -> None:
        if self._channel is not None:
            self._channel.close()


class _Elsewhere:
    """The `wal.api.Rewrite` of a job whose steps another process does."""

    def begin(self, state: bytes) -> None:
        raise NotImplementedError

    def payload(self, base_offset: int, payload: Buffer) -> Buffer:
        raise NotImplementedError

    def may_use_reserve(self) -> bool:
        raise NotImplementedError

    def is_outdated(self, command: Buffer) -> bool:
        raise NotImplementedError
