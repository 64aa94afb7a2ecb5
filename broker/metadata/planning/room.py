"""Compares the replicas that a task writes with the room on the disks. Pure.

It finds only what cannot fit in any order, so that no task is refused that might succeed. The disks of a machine's workers count as one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from broker.config import WORKER_STRIDE


class Copy(NamedTuple):
    """Describes what is left to do for one partition."""

    missing: Mapping[int, int]
    """The bytes that each broker has yet to write."""
    freed: Mapping[int, int] = {}
    """The bytes that each broker deletes when the others have written theirs."""
    runs: bool = True
    """It has begun, or is among the first to begin."""


class Shortage(NamedTuple):
    """Names a node whose disk cannot hold its part of a task."""

    node: int
    needed_bytes: int
    room_bytes: int


def machine_of(broker: int) -> int:
    return broker % WORKER_STRIDE


def shortages(copies: Iterable[Copy], room: Mapping[int, int]) -> list[Shortage]:
    """`room`: the bytes that each machine may still take, negative if it has too many. Machines that it lacks are not judged."""
    parts: dict[int, list[_Part]] = defaultdict(list)
    for copy in copies:
        missing = _by_machine(copy.missing)
        freed = _by_machine(copy.freed)
        for machine in {*missing, *freed}:
            parts[machine].append(_Part(missing.get(machine), freed[machine], copy.runs))
    needs = {machine: _least_peak(parts[machine]) for machine in sorted(parts.keys() & room.keys())}
    return [Shortage(machine, need, room[machine]) for machine, need in needs.items() if need is not None and need > room[machine]]


class _Part(NamedTuple):
    """Holds one machine's part of a `Copy`. `missing` is None if it gets no replica."""

    missing: int | None
    freed: int
    runs: bool


def _by_machine(figures: Mapping[int, int]) -> Counter[int]:
    found: Counter[int] = Counter()
    for broker, figure in figures.items():
        found[machine_of(broker)] += figure
    return found


def _least_peak(parts: Sequence[_Part]) -> int | None:
    """The growth of a disk at its fullest moment, if the replicas that leave it go as early as they can. None if it gets no replica."""
    freed = sum(part.freed for part in parts)
    gains = [(part.missing, part) for part in parts if part.missing is not None]
    if not gains:
        return None
    at_the_end = sum(missing for missing, _ in gains) - freed
    for_the_largest = max(missing - (freed - part.freed) for missing, part in gains)  # its own old replica goes only afterwards
    running = [missing for missing, part in gains if part.runs]  # these write now, whatever leaves later
    return max(at_the_end, for_the_largest, min(running, default=at_the_end))


def best_placement(sizes: Iterable[int], replicas: int, brokers: Collection[int], room: Mapping[int, int]) -> list[Copy]:
    """The partitions of a topic that has no places yet, each on the machines with the most room. A machine that `room` lacks takes any size."""
    left = {machine_of(broker): room.get(machine_of(broker), float("inf")) for broker in sorted(brokers)}
    copies = []
    for size in sorted(sizes, reverse=True):
        chosen = sorted(left, key=left.__getitem__, reverse=True)[:replicas]
        for machine in chosen:
            left[machine] -= size
        copies.append(Copy(dict.fromkeys(chosen, size)))
    return copies
