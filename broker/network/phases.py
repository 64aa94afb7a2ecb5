"""Measures where the time of Produce and Fetch requests goes, on a sample of them. The other requests pay for one counter.

Phases of Produce: `queue` until the request is handled, `decode`, `append` until its flush begins (it waits for the running one), `fsync` on the
leader, `replicate` until a majority has it, `respond`. Of Fetch: `queue`, `decode`, `wait` for new records, `read`, `respond`. Loop thread only.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from broker.network.request import Request
from broker.network.stats import LATENCY_BUCKETS
from raft.api import Disk
from wal.api import Flush, Job, ReadJob
from wal.metrics import Histogram

PHASES: Final = {"Produce": ("queue", "decode", "append", "fsync", "replicate", "respond"), "Fetch": ("queue", "decode", "wait", "read", "respond")}
SAMPLE_EVERY: Final = 101
"""A sample takes 10 µs, so this adds 0.1 µs to a request. A prime: clients that take turns are all sampled."""
QUIET_NS: Final = 10_000_000
"""After a pause of this length between two samples, the next request is sampled, too. So a quiet node samples all."""
BOUNDS_US: Final = tuple((1 << exponent) - 1 for exponent in range(LATENCY_BUCKETS - 1))
"""Those of the latency of whole requests, so that the two can be compared."""
OPEN_MAX: Final = 64
"""Samples that wait for a flush. Older ones are forgotten: their clients have disconnected."""

Ended = Callable[["Sample"], None]


class Sample:
    """One request. `times_ns`: when it was received, and the end of each phase that is over. A phase that was skipped took no time: a majority of
    followers may be faster than the disk of the leader."""

    __slots__ = ("_finish_request", "_note", "_now_ns", "api", "failed", "times_ns")

    def __init__(self, api: str, request: Request, now_ns: Callable[[], int], note: Ended) -> None:
        """Call it when the request is decoded."""
        self.api = api
        self.failed = False
        received_ns = request.connection.received_ns or request.started_ns
        self.times_ns = {"received": received_ns, "queue": request.started_ns, "decode": now_ns()}
        self._now_ns = now_ns
        self._note = note
        self._finish_request = request.ended
        request.ended = self._ended

    def reached(self, phase: str) -> None:
        """`phase` is over. The last call counts."""
        self.times_ns[phase] = self._now_ns()

    def stored(self, finish: Callable[..., None]) -> Callable[..., None]:
        """Wrap the callback of a partition, whose last argument is the result of an append."""

        def finished(*arguments: Any) -> None:
            self.reached("replicate")
            self.failed = self.failed or bool(arguments[-1].error)
            finish(*arguments)

        return finished

    def _ended(self, request: Request) -> None:
        self._finish_request(request)
        self.reached("respond")
        self._note(self)

    def durations_ns(self) -> dict[str, int]:
        """Time of each phase. They add up to the time of the request."""
        found, before_ns = {}, self.times_ns["received"]
        for phase in PHASES[self.api]:
            reached_ns = max(before_ns, self.times_ns.get(phase, before_ns))
            found[phase], before_ns = reached_ns - before_ns, reached_ns
        return found


class Choose(Protocol):
    """Looks at each Produce request while an operator traces one of them."""

    def __call__(self, sample: Sample, request: Request, topics: Sequence[Any]) -> None: ...


class Sampler:
    """One per node. A handler decrements `countdown`, and calls `take` when it is below 0."""

    __slots__ = ("_last_ns", "_now_ns", "_open", "choose", "countdown", "histograms")

    def __init__(self, now_ns: Callable[[], int] = time.perf_counter_ns) -> None:
        self.countdown = 0
        self.choose: Choose | None = None
        self.histograms = {(api, phase): Histogram(BOUNDS_US) for api, phases in PHASES.items() for phase in phases}
        self._last_ns = 0
        self._now_ns = now_ns
        self._open: deque[Sample] = deque(maxlen=OPEN_MAX)

    def take(self, api: str, request: Request, topics: Sequence[Any] = ()) -> Sample:
        """Sample this request, which has just been decoded. `topics`: those of a Produce request."""
        sample = Sample(api, request, self._now_ns, self._note)
        before_ns, self._last_ns = self._last_ns, sample.times_ns["decode"]
        self.countdown = 0 if self._last_ns - before_ns > QUIET_NS else SAMPLE_EVERY - 1
        if api == "Produce":
            self._open.append(sample)
            if self.choose is not None:
                self.countdown = 0
                self.choose(sample, request, topics)
        return sample

    def _note(self, sample: Sample) -> None:
        if sample in self._open:
            self._open.remove(sample)
        if not sample.failed:
            for phase, duration_ns in sample.durations_ns().items():
                self.histograms[sample.api, phase].observe(duration_ns // 1000)

    def timed(self, disk: Disk) -> Disk:
        """The same disk. Its flushes are noted in the samples that wait for them."""
        return _TimedDisk(disk, self._open)


class _TimedDisk:
    """Implements `raft.api.Disk`."""

    def __init__(self, disk: Disk, waiting: deque[Sample]) -> None:
        self._disk = disk
        self._waiting = waiting

    def submit_flush(self, job: Flush, done: Callable[[BaseException | None], None]) -> None:
        samples = [sample for sample in self._waiting if "append" not in sample.times_ns]
        if not samples:
            self._disk.submit_flush(job, done)
            return
        for sample in samples:
            sample.reached("append")

        def finished(error: BaseException | None) -> None:
            for sample in samples:
                sample.reached("fsync")
            done(error)

        self._disk.submit_flush(job, finished)

    def submit_background(self, job: Job, done: Callable[[BaseException | None], None]) -> None:
        self._disk.submit_background(job, done)

    def submit_read(self, job: ReadJob, done: Callable[[BaseException | None], None]) -> None:
        self._disk.submit_read(job, done)

    def submit_catch_up(self, job: ReadJob, done: Callable[[BaseException | None], None]) -> None:
        self._disk.submit_catch_up(job, done)
