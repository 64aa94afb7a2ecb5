"""Converts the node's metrics to Prometheus text at each scrape.

The text is made here, and not by `prometheus_client`, because that takes several times as long: a large cluster has tens of
thousands of series.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest

from broker.metrics import PIECE_SAMPLES, Family, Sample
from wal.metrics import Histogram

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_ESCAPED = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})


class MetricsText:
    """Renders all metrics of the node, and process metrics (CPU, memory, descriptors)."""

    def __init__(self, families: Callable[[], Iterable[Family]]) -> None:
        self._families = families
        self._process = CollectorRegistry()
        ProcessCollector(registry=self._process)

    def render(self) -> bytes:
        return self._render(tuple(self._families()))

    async def render_aside(self) -> bytes:
        """The same, but collected in pieces and written on a thread, so that thousands of series do not hold the event loop."""
        families = []
        for family in self._families():
            families.append(family)
            if len(family.samples) >= PIECE_SAMPLES:
                await asyncio.sleep(0)
        return await asyncio.to_thread(self._render, families)

    def _render(self, families: Sequence[Family]) -> bytes:
        return "".join(text_lines(families)).encode() + generate_latest(self._process)


def text_lines(families: Sequence[Family]) -> Iterator[str]:
    """Families with the same name are merged, because Prometheus refuses duplicates."""
    merged: dict[str, list[Family]] = {}
    for family in families:
        merged.setdefault(family.name, []).append(family)
    for name, parts in merged.items():
        yield f"# HELP {name} {parts[0].help}\n# TYPE {name} {parts[0].kind}\n"
        for part in parts:
            for sample in part.samples:
                if sample.histogram is None:
                    yield f"{name}{_labels(sample.labels)} {float(sample.value)}\n"
                else:
                    yield from _histogram(name, sample, sample.histogram)


def _histogram(name: str, sample: Sample, data: Histogram) -> Iterator[str]:
    before, _, after = _labels({**sample.labels, "le": "\0"}).partition("\0")
    bounds = [f"{bound * sample.scale:.12g}" for bound in data.bounds]
    counts = list(accumulate(data.counts))
    for bound, count in zip((*bounds, "+Inf"), counts, strict=True):
        yield f"{name}_bucket{before}{bound}{after} {float(count)}\n"
    labels = _labels(sample.labels)
    yield f"{name}_count{labels} {float(counts[-1])}\n{name}_sum{labels} {float(data.total * sample.scale)}\n"


def _labels(labels: Mapping[str, str]) -> str:
    if not labels:
        return ""
    return "{" + ",".join([f'{name}="{value.translate(_ESCAPED)}"' for name, value in sorted(labels.items())]) + "}"
