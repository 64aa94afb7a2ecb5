"""Puts a distance between the nodes of a system, with the proxy in `go/delay`. Clients stay next to every node."""

from __future__ import annotations

import subprocess

from benchmarks.comparison import golang
from benchmarks.ports import free_ports
from benchmarks.processes import Children
from benchmarks.systems.base import StartError


class Distance:
    """One proxy process for all nodes. Its round trip can change while they run."""

    def __init__(self, children: Children, round_trip_ms: float) -> None:
        self._children = children
        self._round_trip_ms = round_trip_ms
        self._proxy: subprocess.Popen[bytes] | None = None

    def open(self, ports: list[int]) -> dict[int, int]:
        """Start the proxy. Returns the delayed port in front of each of `ports`."""
        delayed = dict(zip(ports, free_ports(len(ports)), strict=True))
        command = [golang.program("delay"), str(self._round_trip_ms), *(f"{front}:{port}" for port, front in delayed.items())]
        self._proxy = self._children.start(command, output=subprocess.PIPE, source=subprocess.PIPE)
        self._wait_until_ready()
        return delayed

    def change(self, round_trip_ms: float) -> None:
        self._round_trip_ms = round_trip_ms
        if self._proxy and self._proxy.stdin:
            self._proxy.stdin.write(f"{round_trip_ms}\n".encode())
            self._proxy.stdin.flush()
            self._wait_until_ready()

    def close(self) -> None:
        if self._proxy:
            self._children.kill(self._proxy)
            self._proxy = None

    def _wait_until_ready(self) -> None:
        if self._proxy and self._proxy.stdout and (line := self._proxy.stdout.readline()) != b"ready\n":
            raise StartError(f"the delaying proxy failed: {line.decode(errors='replace').strip()}")
