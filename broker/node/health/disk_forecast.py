"""Estimates how long the disk lasts while uploads to the bucket fail or are behind. Followers fill up too, so each node makes its own estimate."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from broker.node.health.problems import DEGRADED, MIB, Problem

NOT_UPLOADING = frozenset({"remote_failing", "remote_behind", "remote_stuck", "remote_not_owner"})
SAMPLE_MS = 5_000
SAMPLES = 180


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


def _duration(seconds: float) -> str:
    for unit, length in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length:.0f} {unit}"
    return f"{seconds:.0f} s"
