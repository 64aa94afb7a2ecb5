"""A fake Raft group: tests decide when a proposal of the metadata machine commits, and on which machines."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from broker.metadata.builder import ImageBuilder
from broker.metadata.image import MetadataImage
from broker.metadata.levels import FEATURE_LEVEL
from broker.metadata.operations.draft import ControllerPolicy, OperationResult
from broker.metadata.operations.machine import MetadataMachine, PendingOperation
from broker.metadata.operations.operations import Operation
from broker.metadata.records import BrokerRegistered
from wal.entry import Entry, EntryKind

MAX_BYTES = 1 << 20


def topic_id(number: int) -> bytes:
    return b"topic" + number.to_bytes(11, "big")


def brokers(count: int, racks: Sequence[str | None] = ()) -> list[BrokerRegistered]:
    return [
        BrokerRegistered(n, f"host{n}", 9092, f"host{n}:9093", rack=racks[n - 1] if racks else None, directory_id=f"dir{n}")
        for n in range(1, count + 1)
    ]


def image_of(*records: object, version: int = 1) -> MetadataImage:
    builder = ImageBuilder(MetadataImage())
    for record in records:
        builder.apply(record)  # type: ignore[arg-type]
    return builder.image(version)


class FakeLog:
    last_index = 0


class FakeGroup:
    def __init__(self) -> None:
        self.dirty = 0
        self.lease = True
        self.log = FakeLog()

    def mark_dirty(self) -> None:
        self.dirty += 1

    def read_index(self, done) -> None:
        done(self.log.last_index if self.lease else -1)


class Replica:
    """A metadata machine with a fake group and its log."""

    def __init__(self, policy: ControllerPolicy | None = None) -> None:
        self.machine = MetadataMachine(policy)
        self.group = FakeGroup()
        self.machine.attach(self.group)  # type: ignore[arg-type]
        self.log: list[Entry] = []

    def lead(self) -> None:
        self.machine.on_leader_change(1, 1)
        self.commit_noop()
        self.machine.on_leadership(True)

    def commit_noop(self) -> None:
        self._commit(EntryKind.NOOP, (), 0, 0, 0)

    def _commit(self, kind: int, chunks: Sequence[bytes], size: int, crc: int, count: int) -> None:
        entry = Entry(1, self.machine.applied_index + 1, kind, chunks, size, crc, 0, count)
        self.log.append(entry)
        self.group.log.last_index = entry.index
        self.machine.apply([entry])

    def propose(self) -> Callable[[], None] | None:
        """Collect a proposal. The returned function commits and applies it."""
        proposal = self.machine.collect(MAX_BYTES)
        if proposal is None:
            return None
        self.group.log.last_index += 1
        return lambda: self._commit(proposal.kind, proposal.chunks, proposal.size, proposal.payload_crc, proposal.record_count)  # type: ignore[arg-type]

    def settle(self) -> None:
        """Commit until there is nothing left to propose."""
        while (commit := self.propose()) is not None:
            commit()

    def submit(self, operation: Operation, request_id: bytes = b"") -> list[tuple[OperationResult, int]]:
        """Returns a list that receives the result."""
        answers: list[tuple[OperationResult, int]] = []
        self.machine.submit(PendingOperation(operation, lambda result, version: answers.append((result, version)), request_id))
        return answers

    def run(self, operation: Operation, request_id: bytes = b"") -> OperationResult:
        answers = self.submit(operation, request_id)
        self.settle()
        (answer,) = answers
        return answer[0]

    def register(self, count: int, racks: Sequence[str | None] = ()) -> None:
        from broker.metadata.operations.operations import RegisterBroker

        for record in brokers(count, racks):
            own = (record.node_id, record.host, record.port, record.raft_address, record.directory_id)
            result = self.run(RegisterBroker(*own, rack=record.rack, feature_level=FEATURE_LEVEL))
            assert result.error == 0, result


def leading(count: int = 3, policy: ControllerPolicy | None = None) -> Replica:
    replica = Replica(policy)
    replica.lead()
    replica.register(count)
    return replica


class Disk:
    """Runs jobs when the test calls `run`."""

    def __init__(self) -> None:
        self.jobs: list[tuple[Any, Any]] = []

    def submit_read(self, job: Any, done: Any) -> None:
        self.jobs.append((job, done))

    def run(self) -> None:
        jobs, self.jobs = self.jobs, []
        for job, done in jobs:
            error: BaseException | None = None
            try:
                job.run()
            except Exception as caught:  # noqa: BLE001 - passed to `done`, as the disk thread does
                error = caught
            done(error)
