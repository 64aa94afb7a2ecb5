"""Asks transaction coordinators whether a partition belongs to a transaction (KIP-890). Questions of one turn of the loop share a request per
coordinator.

A question is retried for a while if its coordinator is moving or the previous transaction is not complete. Then the producer gets a retriable error
and sends its batch again. Loop thread only; no asyncio.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from broker.coordinator.transactions.survivors import MUST_ABORT, MUST_ABORT_TEXT
from broker.coordinator.transactions.wire import METHOD_VERIFY, Send, decode_errors, encode_questions
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_9, is_finalized
from broker.partition.verification import TransactionQuestion
from chronik._kafka.errors import ErrorCode
from raft.api import Clock

VERIFY_TIMEOUT_MS = 2_000
RETRY_MS = 20
QUESTIONS_PER_REQUEST = 1_000

_REPEATED = frozenset(
    {
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.CONCURRENT_TRANSACTIONS,
    }
)
_TEXTS = {
    MUST_ABORT: MUST_ABORT_TEXT,
    ErrorCode.TRANSACTION_ABORTABLE: "the partition was not added to the transaction; abort it",
    ErrorCode.PRODUCER_FENCED: "the transaction has exceeded transaction.timeout.ms, or a newer producer has the same transactional id",
    ErrorCode.INVALID_PRODUCER_ID_MAPPING: "the transactional id belongs to another producer id",
    ErrorCode.CONCURRENT_TRANSACTIONS: "the previous transaction is not complete yet",
}


class _PendingQuestion(NamedTuple):
    question: TransactionQuestion
    deadline_ms: int
    done: Callable[[ErrorCode, str], None]


class Verifier:
    """One per node. `coordinator_of(transactional id)` returns a broker id, -1 if unknown."""

    __slots__ = ("_asked", "_clock", "_coordinator_of", "_enabled", "_image", "_later", "_scheduled", "_send", "_timer")

    def __init__(
        self,
        clock: Clock,
        coordinator_of: Callable[[str], int],
        send: Send,
        enabled: Callable[[int], bool],
        image: Callable[[], MetadataImage] = MetadataImage,
    ) -> None:
        """`enabled(producer id)`: whether the producer's writes are verified. If not, only partitions that must be added are sent to the
        coordinator."""
        self._clock = clock
        self._coordinator_of = coordinator_of
        self._send = send
        self._enabled = enabled
        self._image = image
        self._asked: list[_PendingQuestion] = []
        self._later: list[_PendingQuestion] = []
        self._scheduled = False
        self._timer = False

    def verify(self, question: TransactionQuestion, done: Callable[[ErrorCode, str], None]) -> None:
        """Implements `broker.partition.verification.Verify`."""
        if not question.add and not self._enabled(question.producer_id):
            done(ErrorCode.NONE, "")
            return
        self._ask(_PendingQuestion(question, self._clock.now_ms() + VERIFY_TIMEOUT_MS, done))

    def _ask(self, asked: _PendingQuestion) -> None:
        self._asked.append(asked)
        if not self._scheduled:
            self._scheduled = True
            self._clock.call_soon(self._flush)

    def _flush(self) -> None:
        self._scheduled = False
        asked, self._asked = self._asked, []
        coordinators = {name: self._coordinator_of(name) for name in {one.question.transactional_id for one in asked}}  # long names take time
        by_node: dict[int, list[_PendingQuestion]] = {}
        for question in asked:
            by_node.setdefault(coordinators[question.question.transactional_id], []).append(question)
        for node, batch in by_node.items():
            for start in range(0, len(batch), QUESTIONS_PER_REQUEST):
                part = batch[start : start + QUESTIONS_PER_REQUEST]
                if node < 0:
                    self._answered(part, None)
                else:
                    payload = encode_questions([one.question for one in part], is_finalized(self._image(), RELEASE_0_9))
                    self._send(node, METHOD_VERIFY, payload, partial(self._answered, part))

    def _answered(self, batch: list[_PendingQuestion], payload: bytes | None) -> None:
        errors = decode_errors(payload, len(batch))
        now_ms = self._clock.now_ms()
        for place, asked in enumerate(batch):
            error = ErrorCode(errors[place]) if errors is not None else ErrorCode.COORDINATOR_NOT_AVAILABLE
            if error in _REPEATED and now_ms < asked.deadline_ms:
                self._later.append(asked)
                if not self._timer:
                    self._timer = True
                    self._clock.call_later(RETRY_MS, self._retry)
            else:
                asked.done(error, _TEXTS.get(error, f"the transaction coordinator returned {error.name}") if error else "")

    def _retry(self) -> None:
        self._timer = False
        later, self._later = self._later, []
        for asked in later:
            self._ask(asked)
