"""Estimates how long the disk lasts: when it fills fast, and while uploads to the bucket fail or are behind. Each node makes its own estimate."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from itertools import pairwise

from broker.node.health.problems import DEGRADED, DELETE_TOPICS, MIB, Problem

NOT_UPLOADING = frozenset({"remote_failing", "remote_behind", "remote_stuck", "remote_not_owner"})
SAMPLE_MS = 5_000
SAMPLES = 180
TREND_SAMPLE_MS = 2_000
TREND_SAMPLES = (6, 30, 300)
"""Lengths of the windows: 12 s, a minute, ten minutes."""
TREND_REACH = 6
"""A window warns if the disk is full after so many more of its kind. So a short burst predicts a minute, and only lasting growth an hour."""
STEADY_SHARE = 10
"""Growth is steady if each third of the window has at least one part in so many of it. One large file is no trend."""


class DiskForecast:
    """`_samples`: (time, bytes left), since the uploads have stopped. Before that, the disk may not have grown at all."""

    def __init__(self) -> None:
        self._samples: deque[tuple[int, int]] = deque(maxlen=SAMPLES)

    def note(self, now_ms: int, left_bytes: int, problems: Iterable[Problem]) -> None:
        """`left_bytes`: until records are refused. `problems`: those of the whole cluster."""
        if not any(problem.code in NOT_UPLOADING for problem in problems):
            self._samples.clear()
        elif not self._samples or now_ms >= self._samples[-1][0] + SAMPLE_MS:
            self._samples.append((now_ms, max(left_bytes, 0)))

    def problems(self, node: int) -> list[Problem]:
        if len(self._samples) < 2:
            return []
        (first_ms, before_bytes), (last_ms, left_bytes) = self._samples[0], self._samples[-1]
        if left_bytes >= before_bytes or not left_bytes:
            return []
        rate = 1000 * (before_bytes - left_bytes) / (last_ms - first_ms)
        text = f"without uploads the disk lasts about {_duration(left_bytes / rate)}: {left_bytes // MIB} MiB are left, at {rate / MIB:.2f} MiB/s"
        return [Problem("remote_disk_filling", DEGRADED, text, "bring the bucket back before then, or make the disk larger", node)]


class DiskTrend:
    """Warns by the time that is left, whoever writes to the disk. `_samples`: (time, bytes left until records are refused)."""

    def __init__(self) -> None:
        self._samples: deque[tuple[int, int]] = deque(maxlen=max(TREND_SAMPLES) + 1)

    def note(self, now_ms: int, left_bytes: int) -> None:
        if not self._samples or now_ms >= self._samples[-1][0] + TREND_SAMPLE_MS:
            self._samples.append((now_ms, left_bytes))

    def problems(self, node: int) -> list[Problem]:
        rate = next(filter(None, map(self._alarming_rate, TREND_SAMPLES)), 0.0)
        if not rate:
            return []
        left_bytes = self._samples[-1][1]
        text = f"the disk is full in about {_duration(left_bytes / rate)}: {left_bytes // MIB} MiB are left, at {rate / MIB:.2f} MiB/s"
        action = f"slow down what writes to it, {DELETE_TOPICS}, or make the disk larger (docs/operations/disk-full.md)"
        return [Problem("disk_filling", DEGRADED, text, action, node)]

    def _alarming_rate(self, length: int) -> float:
        """Bytes a second in the last window of `length` samples; 0 if it gives no reason to warn."""
        if len(self._samples) <= length:
            return 0.0
        marks = [self._samples[-1 - length * thirds // 3] for thirds in (3, 2, 1, 0)]
        first_ms, before_bytes = marks[0]
        last_ms, left_bytes = marks[-1]
        used_bytes = before_bytes - left_bytes
        is_near = 0 < left_bytes <= TREND_REACH * used_bytes
        is_steady = all(STEADY_SHARE * (earlier - later) >= used_bytes for (_, earlier), (_, later) in pairwise(marks))
        return 1000 * used_bytes / (last_ms - first_ms) if is_near and is_steady else 0.0


def _duration(seconds: float) -> str:
    for unit, length in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length:.0f} {unit}"
    return f"{seconds:.0f} s"
