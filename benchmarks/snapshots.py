"""`python -m benchmarks.snapshots`: how long a checkpoint of a large state holds the event loop. No node runs.

Each row builds a state near its limit, and captures it with the steps of a checkpoint. The figures are CPU time: that of the longest step, and of
all steps. All of the state has changed since the last checkpoint, which is the worst case. Compressing and writing happen on a disk thread.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from broker.coordinator.groups.records import OffsetKey, StoredOffset, offset_record
from broker.coordinator.groups.state import GroupsState
from broker.coordinator.runtime.machine import Applied
from broker.coordinator.transactions.machine import TransactionMachine
from broker.coordinator.transactions.records import encode_key, encode_value
from broker.coordinator.transactions.state import Transaction, TransactionState
from broker.io import interpreter
from broker.metadata import records
from broker.metadata.builder import ImageBuilder
from broker.metadata.operations.machine import MetadataMachine
from broker.partition.runs import Run
from broker.partition.shares import Change, ShareCommand, ShareLog
from wal.api import AppliedState
from wal.logs.checkpoint_draft import Capture
from wal.settings import WalSettings

PARTITIONS = 50
"""Of each internal topic."""
Encode = Callable[[], bytes]


@dataclass(eq=False)
class _Log:
    """What `Capture` needs of a log."""

    encode: Encode
    captured_commit: int = -1
    committed_index: int = 1
    incarnation: int = 0
    deleted: bool = False

    def capture_state(self) -> AppliedState:
        return AppliedState(self.committed_index, self.encode())


def metadata(partitions: int) -> Iterator[Encode]:
    machine = MetadataMachine()
    builder = ImageBuilder(machine.image)
    for number in range(partitions // 10):
        builder.apply(records.TopicCreated(f"topic-{number}", number.to_bytes(16, "big"), (records.PartitionSpec((1, 2, 3)),) * 10))
    machine.image = builder.image(1)
    yield machine.snapshot


def offsets(groups: int, each: int) -> Iterator[Encode]:
    states = [GroupsState() for _ in range(min(PARTITIONS, groups))]
    for group in range(groups):
        for partition in range(each):
            record = offset_record(OffsetKey(f"group-{group}", "orders", partition), StoredOffset(group, 1, "", 1 << 40))
            states[group % len(states)].replay(Applied(group, 0, record.key, record.value, (), -1, -1))
    return (state.capture for state in states)


def transactions(ids: int) -> Iterator[Encode]:
    for _ in range(PARTITIONS):
        machine = TransactionMachine()
        for number in range(ids // PARTITIONS):
            value = encode_value(Transaction(f"producer-{number}", number, 0, TransactionState.EMPTY, 60_000))
            machine.replay(Applied(number, 0, encode_key(f"producer-{number}"), value, (), -1, -1))
        yield machine.capture


def jobs(count: int) -> Iterator[Encode]:
    log, random = ShareLog(), Random(1)
    runs = [Run(offset, offset + 1, 0, (1 << 41) + random.randrange(86_400_000)) for offset in range(count)]
    log.apply(ShareCommand(1, True, [], {"g": Change(count, runs)}, True))
    yield log.capture


def measure(parts: Sequence[Encode]) -> str:
    logs: list[Any] = [_Log(encode) for encode in parts]
    capture, steps_ms, is_done = Capture(logs), [], False
    while not is_done:
        began = time.process_time()
        is_done = capture.step(WalSettings().groups_per_step)
        steps_ms.append(1000 * (time.process_time() - began))
    size_mb = sum(len(state.data) for state, _ in capture.states.values()) / 1e6
    return f"{size_mb:5.1f} MB; longest step {max(steps_ms):4.0f} ms, all {len(steps_ms)} steps {sum(steps_ms):4.0f} ms"


ROWS = {
    "metadata of 50,000 partitions": partial(metadata, 50_000),
    "350,000 groups with an offset each": partial(offsets, 350_000, 1),
    "1,000 groups with 1,000 offsets each": partial(offsets, 1_000, 1_000),
    "one group with 400,000 offsets": partial(offsets, 1, 400_000),
    "350,000 transactional ids": partial(transactions, 350_000),
    "a million waiting jobs in one partition": partial(jobs, 1_000_000),
}


def main() -> None:
    argparse.ArgumentParser(prog="python -m benchmarks.snapshots", description=__doc__).parse_args()
    interpreter.pause_collector()  # for the thresholds of a node
    interpreter.resume_collector()
    for name, build in ROWS.items():
        print(f"{name:42}{measure(list(build()))}", flush=True)


if __name__ == "__main__":
    main()
