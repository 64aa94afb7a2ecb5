"""The audit log of this process: who changed or was refused what, one JSON line each (docs/guides/audit-log.md).

Like `logging`, it is set up once and called from anywhere. A thread writes the file, so callers never wait for a disk. Anybody can cause refusals,
so equal ones are counted, and their number is limited; they cannot take the place of changes in the queue.
"""

from __future__ import annotations

import json
import logging
import os
import sys
import threading
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from broker.config import AuditConfig
from wal import system

log = logging.getLogger("chronik_server")

OK, FAILED, REFUSED, UNKNOWN = "ok", "failed", "refused", "unknown"
STANDARD_OUTPUT = "-"
QUEUE_BYTES_MAX = 8 << 20
TEXT_MAX = 300
WINDOW_S, REFUSALS_MAX = 10.0, 500
"""Different refusals that are written in one window."""
STOP_S = 2.0


class AuditLog:
    """Thread-safe. The constructor raises OSError if the file cannot be written."""

    def __init__(self, config: AuditConfig, node_id: int) -> None:
        self._config = config
        self._node_id = node_id
        self._changed = threading.Condition()
        self._lines: list[str] = []
        self._queued_bytes = self._dropped = 0
        self._repeats: dict[tuple[tuple[str, str], ...], int] = {}
        self._stopping = False
        self.failure = ""  # why the last write has failed
        self._append("")
        self._thread = threading.Thread(target=self._run, name="audit", daemon=True)
        self._thread.start()

    def add(self, event: dict[str, Any]) -> None:
        with self._changed:
            if event["result"] != REFUSED:
                self._queue(event)
                return
            refusal = tuple((name, str(value)[:TEXT_MAX]) for name, value in event.items())
            if refusal in self._repeats:
                self._repeats[refusal] += 1
            elif len(self._repeats) >= REFUSALS_MAX or self._queued_bytes > QUEUE_BYTES_MAX // 2:
                self._dropped += 1
            else:
                self._repeats[refusal] = 0
                self._queue(dict(refusal))

    def stop(self) -> None:
        with self._changed:
            self._stopping = True
            self._changed.notify()
        self._thread.join(STOP_S)

    def _line(self, event: dict[str, Any]) -> str:
        now = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        return json.dumps({"time": now, "node": self._node_id, **event}, separators=(",", ":"), default=str) + "\n"

    def _queue(self, event: dict[str, Any]) -> None:
        if self._queued_bytes >= QUEUE_BYTES_MAX:
            self._dropped += 1
            return
        self._lines.append(self._line(event))
        self._queued_bytes += len(self._lines[-1])
        self._changed.notify()

    def _run(self) -> None:
        window_end, stopping = time.perf_counter() + WINDOW_S, False
        while not stopping:
            with self._changed:
                self._changed.wait_for(lambda: self._lines or self._stopping, window_end - time.perf_counter())
                stopping, lines = self._stopping, self._lines
                self._lines, self._queued_bytes = [], 0
                repeats, dropped = {}, 0
                if stopping or time.perf_counter() >= window_end:
                    window_end = time.perf_counter() + WINDOW_S
                    repeats, self._repeats = self._repeats, {}
                    dropped, self._dropped = self._dropped, 0
            lines += [self._line({**dict(refusal), "repeated": count}) for refusal, count in repeats.items() if count]
            if lines:
                self._save("".join(lines), len(lines))
            if dropped:
                self._save(self._line({"action": "Dropped", "result": UNKNOWN, "events": dropped}), dropped)

    def _save(self, text: str, events: int) -> None:
        try:
            self._append(text)
        except OSError as error:
            if not self.failure:
                log.error("the audit log %s cannot be written: %s; its events are only counted until it can", self._config.file, error.strerror)
            self.failure = error.strerror or str(error)
            with self._changed:
                self._dropped += events
        else:
            self.failure = ""

    def _append(self, text: str) -> None:
        """Opens the file each time, so that other programs may move it away."""
        if self._config.file == STANDARD_OUTPUT:
            print(text, end="", file=sys.stdout, flush=True)
            return
        path = Path(self._config.file)
        if path.is_file() and path.stat().st_size >= self._config.file_bytes:
            self._rotate(path)
        with open(system.open_file(str(path), os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o640), "ab") as file:
            size = os.fstat(file.fileno()).st_size
            if size and system.pread(file.fileno(), 1, size - 1) != b"\n":  # after a crash or a full disk
                file.write(b"\n")
            file.write(text.encode())

    def _rotate(self, path: Path) -> None:
        names = [path, *(Path(f"{path}.{number}") for number in range(1, self._config.files))]
        for number in reversed(range(1, len(names))):
            if names[number - 1].exists():
                names[number - 1].replace(names[number])


_open: list[AuditLog] = []


def start(config: AuditConfig, node_id: int) -> None:
    """Raises OSError."""
    if config.file:
        _open.append(AuditLog(config, node_id))


def stop() -> None:
    while _open:
        _open.pop().stop()


def failure() -> str:
    return next((one.failure for one in _open if one.failure), "")


def is_on() -> bool:
    return bool(_open)


def write(action: str, result: str, user: str, host: str, **details: Any) -> None:
    """`details`: JSON values without secrets; those of a refusal are texts."""
    for one in _open:
        one.add({"action": action[:TEXT_MAX], "result": result, "user": user[:TEXT_MAX], "host": host, **details})
