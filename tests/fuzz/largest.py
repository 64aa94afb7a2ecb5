"""`python -m tests.fuzz.largest`: sends the largest legal requests of every API to one node, and prints how long each holds the event loop.

For each list of a request, and each size, there are requests in which this list takes the whole size. The slowest ones come first. The figures depend
on the machine.
"""

from __future__ import annotations

import argparse
import copy
import itertools
import re
import socket
import struct
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

from broker.network.request import REQUEST_BYTES_MAX as UNSPLIT_BYTES_MAX
from broker.node.apis import SERVED_APIS
from broker.serving.api import WHOLE_BYTES
from broker.serving.large_requests import LARGE_BYTES, SPLIT_BYTES_MAX
from chronik._kafka.protocol.errors import EncodeError
from chronik._kafka.protocol.message import Structure
from tests.fuzz.hostile import ENVIRONMENT
from tests.fuzz.typed import SERVED, Typed, harmless, typed
from tests.fuzz.values import STABLE, Known
from tests.integration.support.clients import make_topic
from tests.support.processes import NodeProcess, ProcessCluster
from tests.support.wire import Wire

SECONDS = 10.0
HEAD_BYTES = 100
"""Room for the header of a request."""


def lists_of(structure: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Paths to all lists in a request that have an element."""
    for name in type(structure).__slots__:
        value = getattr(structure, name)
        if isinstance(value, list) and value:
            yield (*path, name)
            if isinstance(value[0], Structure):
                yield from lists_of(value[0], (*path, name))


def fill(request: Any, path: tuple[Any, ...], version: int, size: int, numbered: bool) -> int:
    """Repeat the first element of the list at `path` until the request has about `size` bytes. Returns the number of elements.

    `numbered`: each gets another name or number, because some handlers merge equal elements.
    """
    owner = request
    for name in path[:-1]:
        owner = getattr(owner, name)[0]
    items = getattr(owner, path[-1])
    del items[1:]
    one = len(request.encode(version))
    items.append(items[0])
    step = max(len(request.encode(version)) - one, 1)
    count = max((size - one) // (step + 5), 1)  # numbered names are a little longer
    items[:] = [_numbered(items[0], number) if numbered else items[0] for number in range(count)]
    return count


def _numbered(element: Any, number: int) -> Any:
    if isinstance(element, str):
        return f"{element}{number}" if number else element
    if isinstance(element, int):
        return number
    made = copy.copy(element)
    names = [name for name in type(element).__slots__ if isinstance(getattr(element, name), str) or name.startswith("partition")]
    for name in names[:1]:
        setattr(made, name, _numbered(getattr(element, name), number))
    return made


def held_ms(node: NodeProcess, api: str) -> float:
    found = re.search(rf'^chronik_request_loop_seconds_max\{{api="{api}"\}} (\S+)$', node.get("/metrics")[1], re.MULTILINE)
    return 1000 * float(found[1]) if found is not None else 0.0


def requests(seed: int, ids: dict[str, bytes]) -> Iterator[tuple[str, str, bytes]]:
    """(name of the API, description, frame)."""
    rng = Random(seed)
    for key, (_, version) in SERVED.items():
        limits = (LARGE_BYTES, SPLIT_BYTES_MAX) if SERVED_APIS[key].splits else (WHOLE_BYTES, UNSPLIT_BYTES_MAX)
        first = typed(rng, Known(ids), key, 0.0)
        for path in lists_of(first.message):
            for size, numbered in itertools.product(limits, (False, True)):
                message = copy.deepcopy(first.message)
                try:
                    count = fill(message, path, first.version, size - HEAD_BYTES, numbered)
                    harmless(message, rng)
                    if hasattr(message, "validate_only"):
                        message.validate_only = True
                    frame = Typed(message, first.version).frame(1)
                except EncodeError:
                    continue  # the numbers do not fit
                kind = "numbered" if numbered else "equal"
                text = f"v{first.version} of {version}, {count} {kind} {'.'.join(path)}, {size // 1024} KiB"
                yield type(message).__name__.removesuffix("Request"), text, frame


def exchange(node: NodeProcess, frame: bytes) -> str:
    """Send a request and read its response. Returns a remark if there is none."""
    with socket.create_connection(("127.0.0.1", node.kafka), SECONDS) as client:
        try:
            client.sendall(frame)
            (left,) = struct.unpack(">i", client.recv(4, socket.MSG_WAITALL))
            while left > 0:
                left -= len(client.recv(min(left, 1 << 20)))
        except (OSError, struct.error) as error:
            return f" ({type(error).__name__})"
    return ""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="selects versions and values")
    options = parser.parse_args()
    found: list[tuple[float, str]] = []
    with tempfile.TemporaryDirectory() as directory, ProcessCluster(Path(directory), 1, ENVIRONMENT) as cluster:
        node = cluster.nodes[1]
        for name in STABLE:
            make_topic(cluster, name, 3, 1)
        with Wire(node.kafka) as wire:
            ids = {name: wire.topic(name).topic_id for name in STABLE}
        longest: dict[str, float] = {}
        for api, described, frame in requests(options.seed, ids):
            text = described + exchange(node, frame)
            now = held_ms(node, api)
            found.append((now, f"{api} {text}" + ("" if now > longest.get(api, 0.0) else " (or an earlier one)")))
            longest[api] = max(now, longest.get(api, 0.0))
    for milliseconds, text in sorted(found, reverse=True):
        if "earlier" not in text:
            print(f"{milliseconds:7.1f} ms  {text}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
