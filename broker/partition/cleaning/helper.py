"""Compaction in a process of its own: a thread of the node would hold Python's lock, and the event loop would wait for it after each system call.

The process (`cli.compact`) runs one pass. It answers each request of the node (`broker.io.helper`). It only reads segments, and writes new ones to a
directory of its own; the node moves them (`wal.segments.rewriting`).
"""

from __future__ import annotations

import errno
import time
from collections.abc import Callable, Mapping
from typing import BinaryIO

import msgspec

from broker.io.helper import frame, receive
from broker.partition.cleaning.compaction import Plan
from broker.partition.cleaning.last_markers import Census
from broker.partition.cleaning.work import SegmentCleaner, SegmentThinner, Steps, cleaner_for
from chronik._base.errors import DamageError, DiskFullError, InvariantError, TemporaryError
from chronik._kafka.records.reader import newest_timestamp
from wal.filesystem import FileSystem
from wal.segments.rewriting import STEP_BYTES, Order, RewriteJob, ScanJob

PAUSE_S_MAX = 1.0


class Scan(msgspec.Struct, tag=True, frozen=True):
    """Begin the pass: read the keys. `end_offset`: that of the segments. For the limits see `broker.partition.cleaning.work.Limits`."""

    plan: Plan
    max_table_bytes: int
    bytes_per_second: float
    order: bytes
    end_offset: int
    patience_s: float = 0.0


class Rewrite(msgspec.Struct, tag=True, frozen=True):
    order: bytes
    is_last: bool = False
    """The pass ends with it, so its answer has the census."""


class Scanned(msgspec.Struct, tag=True, frozen=True):
    end_offset: int
    warnings: list[str]


class Rewritten(msgspec.Struct, tag=True, frozen=True):
    result: bytes
    settled: list[int]
    warnings: list[str]
    census: Census | None = None


class Failed(msgspec.Struct, tag=True, frozen=True):
    """An exception. `kind`: a name of ERRORS, "OSError" with `number` and `path`, or that of another exception."""

    kind: str
    text: str
    number: int = 0
    path: str = ""

    @classmethod
    def of(cls, error: Exception) -> Failed:
        if isinstance(error, OSError):
            return cls("OSError", error.strerror or str(error), error.errno or errno.EIO, str(error.filename or ""))
        return cls(type(error).__name__, str(error))

    def error(self) -> Exception:
        if self.kind == "OSError":
            return OSError(self.number, self.text, self.path)
        return ERRORS.get(self.kind, RuntimeError)(self.text)


ERRORS: Mapping[str, type[Exception]] = {kind.__name__: kind for kind in (DamageError, DiskFullError, TemporaryError)}
_requests = msgspec.msgpack.Decoder(Scan | Rewrite)


class Helper:
    """Does the work of one pass. `working` is called at least every few seconds meanwhile."""

    def __init__(self, fs: FileSystem, working: Callable[[], None], allow_rests: Callable[[float], None] = lambda _: None) -> None:
        self._allow_rests = allow_rests
        self._fs = fs
        self._working = working
        self._warnings: list[str] = []
        self._cleaner: SegmentCleaner | SegmentThinner | None = None
        self._pause_s = 0.0

    def answer(self, message: bytes) -> bytes:
        request = _requests.decode(message)
        found: Scanned | Rewritten | Failed
        try:
            found = self._scan(request) if isinstance(request, Scan) else self._rewrite(request)
        except Exception as error:  # noqa: BLE001 - the node decides what it means
            found = Failed.of(error)
        self._warnings.clear()
        return msgspec.msgpack.encode(found)

    def _run(self, steps: Steps) -> None:
        while not steps.step():
            self._working()
            left_s = self._pause_s
            while left_s > 0:
                time.sleep(min(left_s, PAUSE_S_MAX))
                left_s -= PAUSE_S_MAX
                self._working()

    def _scan(self, request: Scan) -> Scanned:
        self._allow_rests(request.patience_s)
        self._pause_s = STEP_BYTES / request.bytes_per_second if request.bytes_per_second > 0 else 0.0
        self._cleaner = cleaner = cleaner_for(request.plan, request.max_table_bytes, self._warnings.append)
        order = msgspec.msgpack.decode(request.order, type=Order)
        self._run(ScanJob(order.files(self._fs, newest_timestamp), order.infos, cleaner.visit))
        return Scanned(cleaner.scanned(request.end_offset), list(self._warnings))

    def _rewrite(self, request: Rewrite) -> Rewritten:
        cleaner = self._cleaner
        if cleaner is None:
            raise InvariantError("the pass has not begun")
        order = msgspec.msgpack.decode(request.order, type=Order)
        files = order.files(self._fs, newest_timestamp)
        self._fs.mkdir(files.aside)
        job = RewriteJob(files, order.infos, order.number, cleaner, lambda: True, lambda _: True)
        self._run(job)
        if not job.changed:
            for name in self._fs.list(files.aside):
                self._fs.remove(f"{files.aside}/{name}")
        return Rewritten(job.result(), cleaner.settled(), list(self._warnings), cleaner.census() if request.is_last else None)


def serve(source: BinaryIO, sink: BinaryIO, fs: FileSystem, allow_rests: Callable[[float], None]) -> None:
    """Answer requests until the node closes `source`."""

    def send(message: bytes = b"") -> None:
        sink.write(frame(message))
        sink.flush()

    helper = Helper(fs, send, allow_rests)
    while message := receive(source):
        send(helper.answer(message))
