"""The consumer protocol inside JoinGroup and SyncGroup: subscriptions, assignments, and the assignors that all Kafka clients share. No I/O.

Later versions of both formats only append fields, so version 0 is written, and the beginning of any version is read.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import cycle

from chronik._kafka.client.partitions import TopicPartition, by_topic

Subscriptions = Mapping[str, Collection[str]]
"""Topics by member id."""
Assignor = Callable[[Subscriptions, Mapping[str, int]], dict[str, list[TopicPartition]]]
"""Takes the number of partitions by topic, and returns the partitions by member id."""

_HEAD = struct.Struct(">hi")
"""The version, and the number of topics."""
_NO_USER_DATA = struct.pack(">i", 0)


def write_subscription(topics: Collection[str]) -> bytes:
    return _HEAD.pack(0, len(topics)) + b"".join(map(_write_name, sorted(topics))) + _NO_USER_DATA


def read_subscription(data: bytes) -> Iterator[str]:
    """Ends at the first invalid byte: it comes from another client."""
    try:
        position = _HEAD.size
        for _ in range(_HEAD.unpack_from(data)[1]):
            name, position = _read_name(data, position)
            yield name
    except struct.error, UnicodeDecodeError:
        return


def write_assignment(tps: Iterable[TopicPartition]) -> bytes:
    topics = by_topic(tps)
    parts = [_write_name(name) + struct.pack(f">i{len(numbers)}i", len(numbers), *numbers) for name, numbers in topics.items()]
    return _HEAD.pack(0, len(topics)) + b"".join(parts) + _NO_USER_DATA


def read_assignment(data: bytes) -> Iterator[TopicPartition]:
    """Ends at the first invalid byte: it comes from another client."""
    try:
        position = _HEAD.size
        for _ in range(_HEAD.unpack_from(data)[1]):
            name, position = _read_name(data, position)
            (count,) = struct.unpack_from(">i", data, position)
            yield from ((name, number) for number in struct.unpack_from(f">{count}i", data, position + 4))
            position += 4 + 4 * count
    except struct.error, UnicodeDecodeError:
        return


def _write_name(name: str) -> bytes:
    data = name.encode()
    return struct.pack(">h", len(data)) + data


def _read_name(data: bytes, position: int) -> tuple[str, int]:
    (length,) = struct.unpack_from(">H", data, position)
    (name,) = struct.unpack_from(f"{length}s", data, position + 2)
    return name.decode(), position + 2 + length


def assign_ranges(subscriptions: Subscriptions, counts: Mapping[str, int]) -> dict[str, list[TopicPartition]]:
    """Each topic is cut into one range for each of its members. The first members get the longer ranges."""
    assigned: dict[str, list[TopicPartition]] = {member: [] for member in subscriptions}
    for topic, count in sorted(counts.items()):
        members = sorted(member for member, topics in subscriptions.items() if topic in topics)
        first = 0
        for rank, member in enumerate(members):
            length = count // len(members) + (rank < count % len(members))
            assigned[member] += [(topic, number) for number in range(first, first + length)]
            first += length
    return assigned


def assign_in_turns(subscriptions: Subscriptions, counts: Mapping[str, int]) -> dict[str, list[TopicPartition]]:
    """The partitions of all topics go to the members in turn. A member misses its turn for a topic that it does not read."""
    assigned: dict[str, list[TopicPartition]] = {member: [] for member in subscriptions}
    turns = cycle(sorted(subscriptions))
    for topic in sorted(counts.keys() & set().union(*subscriptions.values())):
        for number in range(counts[topic]):
            member = next(one for one in turns if topic in subscriptions[one])
            assigned[member].append((topic, number))
    return assigned


ASSIGNORS: dict[str, Assignor] = {"range": assign_ranges, "roundrobin": assign_in_turns}
"""By preference. The defaults of Java's client, librdkafka and kafka-python all contain "range"."""
