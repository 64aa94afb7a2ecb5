"""Answers the probes, and writes the metrics, of the handlers and the relay of this process. Any thread may call it.

It writes Prometheus's text format itself, because the light installation has no library for that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from chronik._clock import monotonic
from chronik._topics.outbox.metrics import read_gauges
from chronik._topics.outbox.relay import Relay
from chronik._topics.port import Probes, heading
from chronik._topics.running import Running, stuck_call
from chronik._topics.worker import Worker

_METRICS: tuple[tuple[str, str, str, Callable[[Worker], float]], ...] = (
    ("call_seconds_total", "counter", "Time in the calls that have ended.", lambda worker: worker.call_seconds),
    ("timeouts_total", "counter", "Calls that have passed the timeout.", lambda worker: worker.timeouts.count),
    ("doubtful_ids_total", "counter", "Ids of is_new that are missing, or may not be committed.", lambda worker: worker.finished_ids.doubts),
    ("unchecked_ids", "gauge", "Ids of is_new that have not been looked for in the database.", lambda worker: worker.finished_ids.unchecked),
    ("running_calls", "gauge", "Calls that run now.", lambda worker: worker.busy),
    ("oldest_call_seconds", "gauge", "Age of the oldest call that runs.", lambda worker: worker.oldest_call_s(monotonic())),
    ("concurrency", "gauge", "Calls that may run at once.", lambda worker: worker.handler.concurrency),
    ("up", "gauge", "1 if the handler is healthy.", lambda worker: int(_unready([worker]) is None)),
)


def probes_of(workers: Sequence[Worker], relay: Relay | None) -> Probes:
    return Probes(
        handler_metrics=lambda: list(_handler_lines(workers)) if workers else [],
        relay_metrics=lambda: _relay_lines(relay),
        health_problem=lambda: _unready(workers) or (None if relay is None else relay.problem),
        live_problem=lambda: stuck_call(workers),
    )


def _relay_lines(relay: Relay | None) -> list[str]:
    lines: list[str] = []
    if relay is not None:
        for name, text, value in read_gauges(relay.url):
            lines += [*heading(name, "gauge", text), f"{name} {float(value)}"]
    return lines


def _unready(workers: Sequence[Worker]) -> str | None:
    idle = (f"{worker.handler.name} waits for a lifespan or the cluster, or is stopping" for worker in workers if not worker.is_working)
    return Running(workers).problem or next(idle, None)


def _handler_lines(workers: Sequence[Worker]) -> Iterator[str]:
    yield from heading("chronik_handler_calls_total", "counter", "Calls that have ended, by their outcome.")
    for worker in workers:
        for outcome, count in worker.outcomes.items():
            yield f'chronik_handler_calls_total{{{_labels(worker)},outcome="{outcome}"}} {count}'
    for name, kind, text, read in _METRICS:
        yield from heading(f"chronik_handler_{name}", kind, text)
        for worker in workers:
            yield f"chronik_handler_{name}{{{_labels(worker)}}} {read(worker)}"


def _labels(worker: Worker) -> str:
    """The names of topics and groups need no escapes."""
    handler = worker.handler
    name = handler.name.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'handler="{name}",topic="{handler.topic}",group="{handler.group.name}"'
