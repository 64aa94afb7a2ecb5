"""Finds free ports for servers that are restarted, outside the range of outgoing connections (see `cli.testing.ports`)."""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Sequence
from contextlib import ExitStack

from cli.ports import outgoing_ports
from cli.testing.ports import TRIES, candidates

_random = random.SystemRandom()


def free_ports(count: int) -> list[int]:
    """Find `count` free ports, which other searches then skip for a while. Raises OSError when there are not enough."""
    found: dict[int, None] = {}
    choices = _own_share(candidates(outgoing_ports()))
    for _ in range(TRIES):
        if len(found) == count:
            break
        port = _random.choice(choices)
        if port not in found and _claim([port]):
            found[port] = None
    else:
        raise OSError(f"no {count} free ports found in {TRIES} tries between {choices[0]} and {choices[-1]}")
    return list(found)


def free_base(offsets: Sequence[int]) -> int:
    """Find a port that is free with each of `offsets` added. Raises OSError when there is none."""
    choices = candidates(outgoing_ports())
    bases = choices[: len(choices) - max(offsets)]
    for _ in range(TRIES):
        base = _random.choice(bases)
        if _claim([base + offset for offset in offsets]):
            return base
    raise OSError(f"no free ports found in {TRIES} tries between {choices[0]} and {choices[-1]}")


def _own_share(choices: Sequence[int]) -> Sequence[int]:
    """The ports of this process when pytest-xdist runs several: the port of a stopped node must still be free when it starts again."""
    return choices[int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:]) :: int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))]


def _claim(ports: Sequence[int]) -> bool:
    """If all ports are free, keep other searches away from them until their server has started.

    Each gets a closed connection in TIME_WAIT, which lasts a minute on Linux. Servers can still bind, because they set SO_REUSEADDR.
    """
    try:
        with ExitStack() as stack:
            probes = [stack.enter_context(socket.socket()) for _ in ports]
            for probe, port in zip(probes, ports, strict=True):
                probe.bind(("127.0.0.1", port))
            for probe in probes:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.listen()
                with socket.create_connection(probe.getsockname()):
                    probe.accept()[0].close()  # the side that closes first keeps the state
    except OSError:
        return False
    return True
