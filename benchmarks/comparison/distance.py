"""Puts a distance between the nodes of a system, with the proxy in `go/delay`. Clients stay next to every node."""

from __future__ import annotations

import subprocess

from benchmarks.comparison import golang
from tools.harness.children import Children
from tools.harness.ports import free_ports
from tools.harness.systems.base import StartError


class Distance:
    """One proxy process for all nodes."""

    def __init__(self, children: Children, round_trip_ms: float) -> None:
        self._children = children
        self._round_trip_ms = round_trip_ms
        self._delayed: dict[int, int] = {}
        self._proxy: subprocess.Popen[bytes] | None = None

    def open(self, ports: list[int]) -> dict[int, int]:
        """Start the proxy. Returns the delayed port in front of each of `ports`."""
        self._delayed = dict(zip(ports, free_ports(len(ports)), strict=True))
        self._start()
        return self._delayed

    def change(self, round_trip_ms: float) -> None:
        """Make the nodes connect again, because Chronik keeps the shortest round trip that a connection has had."""
        before_ms, self._round_trip_ms = self._round_trip_ms, round_trip_ms
        if self._proxy and round_trip_ms != before_ms:
            self.close()
            self._start()

    def close(self) -> None:
        if self._proxy:
            self._children.kill(self._proxy)
            self._proxy = None

    def _start(self) -> None:
        command = [golang.program("delay"), str(self._round_trip_ms), *(f"{front}:{port}" for port, front in self._delayed.items())]
        self._proxy = self._children.start(command, output=subprocess.PIPE, source=subprocess.PIPE)
        if self._proxy.stdout and (line := self._proxy.stdout.readline()) != b"ready\n":
            raise StartError(f"the delaying proxy failed: {line.decode(errors='replace').strip()}")
