"""Serves the probes and metrics of the handlers and the relay. It has its own threads, so it also answers while the event loop is blocked.

It writes Prometheus's text format itself, because the light installation has no library for that.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from chronik._clock import monotonic
from chronik._topics.errors import TopicError
from chronik._topics.outbox.metrics import read_gauges
from chronik._topics.outbox.relay import Relay
from chronik._topics.running import Running
from chronik._topics.worker import Worker

REQUEST_S = 10
_METRICS: tuple[tuple[str, str, str, Callable[[Worker], float]], ...] = (
    ("call_seconds_total", "counter", "Time in the calls that have ended.", lambda worker: worker.call_seconds),
    ("timeouts_total", "counter", "Calls that have passed the timeout.", lambda worker: worker.timeouts.count),
    ("running_calls", "gauge", "Calls that run now.", lambda worker: worker.busy),
    ("oldest_call_seconds", "gauge", "Age of the oldest call that runs.", lambda worker: worker.oldest_call_s(monotonic())),
    ("concurrency", "gauge", "Calls that may run at once.", lambda worker: worker.handler.concurrency),
    ("up", "gauge", "1 if the handler is healthy.", lambda worker: int(_unready([worker]) is None)),
)


def serve(answer: Callable[[str], tuple[HTTPStatus, str]], flag: str, host: str, port: int) -> None:
    """Answer each path in the background until the process ends. Raises TopicError, which names the `flag` with the address."""

    class Request(BaseHTTPRequestHandler):
        timeout = REQUEST_S

        def do_GET(self) -> None:
            status, text = answer(self.path.partition("?")[0])
            body = f"{text}\n".encode(errors="backslashreplace")
            self.send_response(status)
            self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *arguments: object) -> None:
            """Probes would fill the log."""

    class Server(ThreadingHTTPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET

    try:
        server = Server((host, port), Request)
    except (OSError, OverflowError) as error:
        raise TopicError(f"HTTP cannot be served at {host}:{port}: {error}; choose another address with {flag}") from None
    threading.Thread(target=server.serve_forever, name="chronik-probe", daemon=True).start()


def answer_probe(workers: Sequence[Worker], relay: Relay | None, path: str) -> tuple[HTTPStatus, str]:
    """Return the status and the text for a path."""
    match path:
        case "/metrics":
            return HTTPStatus.OK, "\n".join(_metric_lines(workers, relay))
        case "/health":
            problem = _unready(workers) or (None if relay is None else relay.problem)
        case "/health/live":
            problem = next(filter(None, (worker.timeouts.problem(monotonic()) for worker in workers)), None)
        case _:
            return HTTPStatus.NOT_FOUND, "use /health, /health/live or /metrics"
    return (HTTPStatus.OK, "ok") if problem is None else (HTTPStatus.SERVICE_UNAVAILABLE, problem)


def _unready(workers: Sequence[Worker]) -> str | None:
    idle = (f"{worker.handler.name} waits for a lifespan or the cluster, or is stopping" for worker in workers if not worker.is_working)
    return Running(workers).problem or next(idle, None)


def _metric_lines(workers: Sequence[Worker], relay: Relay | None) -> Iterator[str]:
    if workers:
        yield from _handler_lines(workers)
    if relay is not None:
        for name, text, value in read_gauges(relay.url):
            yield from _heading(name, "gauge", text)
            yield f"{name} {float(value)}"


def _handler_lines(workers: Sequence[Worker]) -> Iterator[str]:
    yield from _heading("chronik_handler_calls_total", "counter", "Calls that have ended, by their outcome.")
    for worker in workers:
        for outcome, count in worker.outcomes.items():
            yield f'chronik_handler_calls_total{{{_labels(worker)},outcome="{outcome}"}} {count}'
    for name, kind, text, read in _METRICS:
        yield from _heading(f"chronik_handler_{name}", kind, text)
        for worker in workers:
            yield f"chronik_handler_{name}{{{_labels(worker)}}} {read(worker)}"


def _heading(name: str, kind: str, text: str) -> Iterator[str]:
    yield f"# HELP {name} {text}"
    yield f"# TYPE {name} {kind}"


def _labels(worker: Worker) -> str:
    """The names of topics and groups need no escapes."""
    handler = worker.handler
    name = handler.name.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'handler="{name}",topic="{handler.topic}",group="{handler.group.name}"'
