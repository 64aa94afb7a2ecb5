"""Serves the HTTP port of `chronik run`. It has its own threads, so it also answers while the event loop is blocked."""

from __future__ import annotations

import argparse
import logging
import socket
import threading
from collections.abc import Callable, Iterator
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from chronik._forks import abandon_after_fork
from chronik._topics.errors import TopicError

log = logging.getLogger("chronik")
REQUEST_S = 10


class Probes(NamedTuple):
    """The probes of a worker process, or those of a parent. The threads of the port call them."""

    handler_metrics: Callable[[], list[str]]
    relay_metrics: Callable[[], list[str]]
    health_problem: Callable[[], str | None]
    live_problem: Callable[[], str | None]

    def answer(self, path: str) -> tuple[HTTPStatus, str]:
        match path:
            case "/metrics":
                return HTTPStatus.OK, "\n".join([*self.handler_metrics(), *self.relay_metrics()])
            case "/health":
                problem = self.health_problem()
            case "/health/live":
                problem = self.live_problem()
            case _:
                return HTTPStatus.NOT_FOUND, "use /health, /health/live or /metrics"
        return (HTTPStatus.OK, "ok") if problem is None else (HTTPStatus.SERVICE_UNAVAILABLE, problem)


def open_ports(arguments: argparse.Namespace, probes: Probes) -> None:
    """Serve `--port` and `--metrics` in the background until the process ends. Raises TopicError."""
    if arguments.port is not None:
        _serve(probes.answer, "--port", *arguments.port)
        log.info("Probes and metrics are on %s, port %d", *arguments.port)
    if arguments.metrics is not None:
        _serve(lambda _path: (HTTPStatus.OK, "\n".join(probes.relay_metrics())), "--metrics", *arguments.metrics)


def _serve(answer: Callable[[str], tuple[HTTPStatus, str]], flag: str, host: str, port: int) -> None:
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

        def abandon(self) -> None:
            """The fork of a handler would keep the port after this process has ended."""
            self.socket.close()

    try:
        server = Server((host, port), Request)
    except (OSError, OverflowError) as error:
        raise TopicError(f"HTTP cannot be served at {host}:{port}: {error}; choose another address with {flag}") from None
    abandon_after_fork(server)
    threading.Thread(target=server.serve_forever, name="chronik-probe", daemon=True).start()


def heading(name: str, kind: str, text: str) -> Iterator[str]:
    """Yield the comments that come before the samples of a metric."""
    yield f"# HELP {name} {text}"
    yield f"# TYPE {name} {kind}"
