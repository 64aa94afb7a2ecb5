"""State machine of `__meta`: the metadata image, changed only by committed records, and on the leader the queue of operations.

Operations are totally ordered. Each one is validated against the applied image plus the records of the earlier operations in its batch; the next
batch waits until this one is applied or known to be lost. So no response depends on records that may still be truncated. Loop thread only; no clock.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Sequence

import msgspec
from crc32c import crc32c

from broker.metadata.builder import ImageBuilder, image_records
from broker.metadata.image import MetadataImage
from broker.metadata.operations.draft import ControllerPolicy, Draft, OperationResult
from broker.metadata.operations.operations import Operation
from broker.metadata.records import OperationApplied, decode_records, encode_record, encode_records, join_records
from chronik._base.errors import InvariantError, check
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Group, Proposal
from wal.api import AppliedState
from wal.entry import Entry, EntryKind

logger = logging.getLogger("chronik_cluster")

QUEUED_OPERATIONS_MAX = 4_096
BATCH_OPERATIONS_MAX = 200
BATCH_PLACED_MAX = 1_000
"""After new replicas for so many partitions, further operations wait for the next turn of the event loop."""
BATCH_CHECKED_MAX = 128 * 1024
"""The same for bytes of settings."""
SNAPSHOT_FORMAT = 1
_HEADER_SIZE = 1 + 8  # format version, image version

ImageListener = Callable[[MetadataImage, MetadataImage], None]
Done = Callable[[OperationResult, int], None]
_result_decoder = msgspec.msgpack.Decoder(OperationResult)


class PendingOperation:
    """An operation that waits for its result. `done(result, version)` is called exactly once; images of at least `version` show the result.

    `request_id` identifies retries (b"" = none). The caller may set `cancelled`: then the operation is dropped if it is still queued.
    """

    __slots__ = ("body", "cancelled", "done", "principal", "request_id")

    def __init__(self, body: Operation, done: Done, request_id: bytes = b"", principal: str = "User:ANONYMOUS") -> None:
        self.body = body
        self.done = done
        self.request_id = request_id
        self.principal = principal
        self.cancelled = False


class _ProposedEntry:
    """The entry that is proposed but not applied yet: its operations, their results, and whether each one has records in the entry.

    `index` is the entry's index if the group accepted it. A group may refuse an entry and still lead in the same term, for instance while it
    transfers leadership. Then another entry gets this index, or none does.
    """

    __slots__ = ("index", "operations", "payload_crc")

    def __init__(self, operations: list[tuple[PendingOperation, OperationResult, bool]], index: int, payload_crc: int) -> None:
        self.operations = operations
        self.index = index
        self.payload_crc = payload_crc


_NOT_CONTROLLER = OperationResult(int(ErrorCode.NOT_CONTROLLER), "this broker does not lead __meta; ask its leader")
_UNKNOWN = OperationResult(
    int(ErrorCode.REQUEST_TIMED_OUT), "the leader of __meta was replaced before the commit was confirmed; the change may or may not be applied"
)
_QUEUE_FULL = OperationResult(
    int(ErrorCode.THROTTLING_QUOTA_EXCEEDED), f"{QUEUED_OPERATIONS_MAX} metadata changes are already waiting; try again later"
)


class MetadataMachine:
    """Implements `raft.api.StateMachine` for `__meta`.

    Invariants: `image` contains exactly the records up to `applied_index`. At most one entry is proposed, and only while `serving`.
    """

    __slots__ = (
        "_captured",
        "_flight",
        "_group",
        "_leader_listeners",
        "_listeners",
        "_queue",
        "applied_bytes",
        "applied_index",
        "image",
        "leader_node",
        "policy",
        "serving",
        "term",
    )

    def __init__(self, policy: ControllerPolicy | None = None) -> None:
        self.policy = policy or ControllerPolicy()  # replaced before the group is attached
        self._group: Group | None = None
        self._queue: deque[PendingOperation] = deque()
        self._flight: _ProposedEntry | None = None
        self._listeners: list[ImageListener] = []
        self._leader_listeners: list[Callable[[], None]] = []
        self._captured: tuple[int, bytes] = (-1, b"")
        self.image = MetadataImage()
        self.applied_index = 0
        self.applied_bytes = 0  # total payload of the entries applied since the start
        self.leader_node = -1  # -1 unknown
        self.term = 0
        self.serving = False

    def attach(self, group: Group) -> None:
        """Set the Raft group, before the first operation."""
        self._group = group

    def add_listener(self, listener: ImageListener) -> None:
        """Call `listener(old, new)` after each change of the image."""
        self._listeners.append(listener)

    def add_leader_listener(self, listener: Callable[[], None]) -> None:
        """Call `listener()` after each change of `leader_node` or `serving`."""
        self._leader_listeners.append(listener)

    def submit(self, operation: PendingOperation) -> None:
        """Queue an operation. If it is refused (not the leader, queue full), `done` is called before this returns."""
        if not self.serving or self._group is None:
            operation.done(_NOT_CONTROLLER, self.image.version)
        elif len(self._queue) >= QUEUED_OPERATIONS_MAX:
            operation.done(_QUEUE_FULL, self.image.version)
        else:
            self._queue.append(operation)
            self._group.mark_dirty()

    def collect(self, max_bytes: int) -> Proposal | None:
        self._maybe_requeue()
        if not self.serving or self._group is None or self._flight is not None or not self._queue:
            return None
        draft = Draft(self.image, self.policy)
        operations: list[tuple[PendingOperation, OperationResult, bool]] = []
        encoded: list[bytes] = []
        size = len(join_records(()))
        while self._queue and len(operations) < BATCH_OPERATIONS_MAX and draft.placed < BATCH_PLACED_MAX and draft.checked < BATCH_CHECKED_MAX:
            operation = self._queue[0]
            if operation.cancelled:
                self._queue.popleft()
                operation.done(_UNKNOWN, self.image.version)
                continue
            mark = len(draft.records)
            result = self._execute(operation, draft, mark)
            added = [encode_record(record) for record in draft.records[mark:]]
            added_size = sum(map(len, added))
            if size + added_size > max_bytes:
                draft.rollback(mark)
                if mark:
                    break  # goes into the next entry
                text = f"the change needs {added_size} bytes in one entry of __meta, the limit is {max_bytes}; split it"
                result, added, added_size = OperationResult(int(ErrorCode.INVALID_REQUEST), text), [], 0
            self._queue.popleft()
            operations.append((operation, result, bool(added)))
            encoded += added
            size += added_size
        if encoded:
            payload = join_records(encoded)
            crc = crc32c(payload)
            self._flight = _ProposedEntry(operations, self._group.log.last_index + 1, crc)
            return Proposal(EntryKind.DATA, (payload,), len(payload), crc, len(encoded))
        self._answer_unchanged(operations)
        self._maybe_continue()
        return None

    def _execute(self, operation: PendingOperation, draft: Draft, mark: int) -> OperationResult:
        known = draft.image.answers.get(operation.request_id) if operation.request_id else None
        if known is not None:
            return _result_decoder.decode(known)
        try:
            result = operation.body.execute(draft)
        except KafkaError as error:
            draft.rollback(mark)
            return OperationResult.of(error)
        except Exception:
            # Nothing is written yet. A bad request must not stop this controller, nor the next one when it is retried there.
            logger.exception("operation on __meta failed: %s", type(operation.body).__name__)
            draft.rollback(mark)
            return OperationResult(int(ErrorCode.UNKNOWN_SERVER_ERROR), "unexpected error in the controller; see the log of the leader of __meta")
        if operation.request_id and len(draft.records) > mark:
            draft.add(OperationApplied(operation.request_id, msgspec.msgpack.encode(result)))
        return result

    def _maybe_requeue(self) -> None:
        """Queue the operations of the proposed entry again if the group refused it."""
        flight = self._flight
        if flight is None or self._group is None or max(self._group.log.last_index, self.applied_index) >= flight.index:
            return
        self._flight = None
        self._queue.extendleft(operation for operation, _, _ in reversed(flight.operations))

    def _answer_unchanged(self, operations: list[tuple[PendingOperation, OperationResult, bool]]) -> None:
        """Return results that need no record. They are based on the applied image, which is current only if no other node leads."""
        version = self.image.version

        def answer(index: int) -> None:
            for operation, result, _ in operations:
                operation.done(result if index >= 0 else _NOT_CONTROLLER, version)

        if operations and self._group is not None:
            self._group.read_index(answer)

    def apply(self, entries: Sequence[Entry]) -> None:
        old = self.image
        builder: ImageBuilder | None = None
        version = old.version
        committed: _ProposedEntry | None = None
        taken = False
        for entry in entries:
            check(entry.index == self.applied_index + 1, f"__meta: entry {entry.index} applied after {self.applied_index}")
            self.applied_index = entry.index
            self.applied_bytes += entry.size
            if self._flight is not None and entry.index == self._flight.index:
                committed, self._flight = self._flight, None
                taken = entry.kind == EntryKind.DATA and entry.payload_crc == committed.payload_crc
            if entry.kind != EntryKind.DATA:
                continue
            builder = builder or ImageBuilder(old)
            for record in decode_records(entry.payload()):
                builder.apply(record)
            version = entry.index
        if builder is not None:
            self._replace(builder.image(version))
        if committed is not None:
            for operation, result, _ in committed.operations:
                # If another entry of our term has this index, the group refused ours and nothing was changed.
                operation.done(result if taken else _NOT_CONTROLLER, version)
        self._maybe_continue()

    def _maybe_continue(self) -> None:
        if self._queue and self.serving and self._flight is None and self._group is not None:
            self._group.mark_dirty()

    def _replace(self, image: MetadataImage) -> None:
        old, self.image = self.image, image
        for listener in tuple(self._listeners):
            listener(old, image)

    @property
    def apply_bytes_max(self) -> int:
        return 8 << 20

    def on_leadership(self, leader: bool) -> None:
        self.serving = leader
        if not leader:
            self._fail_all()
        for listener in tuple(self._leader_listeners):
            listener()

    def _fail_all(self) -> None:
        """End all operations. The next leader may still commit the proposed entry: its result is unknown. All other operations have no effect."""
        flight, self._flight = self._flight, None
        queued, self._queue = self._queue, deque()
        for operation, _, needs_entry in flight.operations if flight is not None else ():
            operation.done(_UNKNOWN if needs_entry else _NOT_CONTROLLER, self.image.version)
        for operation in queued:
            operation.done(_NOT_CONTROLLER, self.image.version)

    def on_leader_change(self, leader_node: int, term: int) -> None:
        self.leader_node = leader_node
        self.term = term
        for listener in tuple(self._leader_listeners):
            listener()

    def on_flushed(self) -> None:
        """Nothing to do: results do not depend on local durability."""

    def on_progress(self) -> None:
        """Propose again what the group refused. A group that makes progress may accept it now."""
        if self._flight is not None:
            self._maybe_requeue()
            self._maybe_continue()

    def restore(self, state: AppliedState | None) -> int:
        if state is None:
            return 0
        self._load(state.index, state.data)
        return state.index

    def capture(self) -> AppliedState | None:
        return AppliedState(self.applied_index, self.snapshot()) if self.applied_index else None

    def snapshot(self) -> bytes:
        """Return the format version, the image version (8 bytes) and the records that rebuild the image. Encoded once per version."""
        version, data = self._captured
        if version != self.image.version:
            head = bytes((SNAPSHOT_FORMAT,)) + self.image.version.to_bytes(8, "big")
            data = head + encode_records(image_records(self.image))
            self._captured = (self.image.version, data)
        return data

    def install(self, index: int, data: bytes) -> None:
        check(index > self.applied_index, f"__meta: a snapshot at {index} is not newer than the applied index {self.applied_index}")
        self._fail_all()
        self._load(index, data)

    def _load(self, index: int, data: bytes) -> None:
        if len(data) <= _HEADER_SIZE or data[0] != SNAPSHOT_FORMAT:
            found: int | str = data[0] if data else "none"
            raise InvariantError(
                f"a snapshot of __meta has format version {found}, but this program supports {SNAPSHOT_FORMAT}; start the version that wrote it"
            )
        version = int.from_bytes(data[1:_HEADER_SIZE], "big")
        check(version <= index, f"a snapshot of __meta at {index} contains the later entry {version}")
        builder = ImageBuilder(MetadataImage())
        for record in decode_records(data[_HEADER_SIZE:]):
            builder.apply(record)
        self.applied_index = index
        self._replace(builder.image(version))
