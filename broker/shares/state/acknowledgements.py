"""Reads the acknowledgements of ShareFetch and ShareAcknowledge as ranges with one verdict each."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple, Protocol

from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.sharing import DELAY_MS_MAX, NO_DELAY, NO_LEADER_EPOCH, Verdict

EVENTS = {
    Verdict.GAP: "skipped",
    Verdict.ACCEPT: "accepted",
    Verdict.RELEASE: "released",
    Verdict.REJECT: "rejected",
    Verdict.RENEW: "renewed",
    Verdict.BEGIN: "renewed",
    Verdict.START: "renewed",
}
"""The metrics use these labels for the verdicts."""
_VERDICTS = {verdict.value: verdict for verdict in Verdict}


class Acknowledgement(NamedTuple):
    """A member's verdict on the jobs from `first` to before `stop`."""

    first: int
    stop: int
    verdict: Verdict
    reason: str = ""
    """The job views and the dead letters show this text."""
    delay_ms: int = NO_DELAY
    """This replaces the group's backoff."""
    is_postponed: bool = False
    """The member releases the jobs, but they have not failed."""
    is_late: bool = False
    """The member has accepted this job when it began, and now reports its failure."""
    leader_epoch: int = NO_LEADER_EPOCH
    """The records that the member has were written in this epoch, or earlier."""
    task: str = ""
    """Name of the task that has run: with a `reason` it has failed, and otherwise succeeded. A member names only some of the successes."""
    has_begun: bool = False
    """The member has begun their calls."""

    @property
    def is_failure(self) -> bool:
        """The jobs have ended with a failure, and their member asks for neither another attempt nor a dead letter."""
        return self.verdict == Verdict.ACCEPT and bool(self.reason)


class Batch(Protocol):
    """An acknowledgement batch, as either request has it."""

    first_offset: int
    last_offset: int
    acknowledge_types: list[int]
    reason: str
    delay_ms: int
    is_postponed: bool
    is_late: bool
    leader_epoch: int
    task: str
    has_begun: bool


def read_acknowledgements(batches: Sequence[Batch], renewing: bool) -> list[Acknowledgement]:
    """Check and convert the batches of one partition. `renewing` is the request's IsRenewAck. Raises KafkaError."""
    found: list[Acknowledgement] = []
    stop = 0
    for batch in batches:
        first, types = batch.first_offset, batch.acknowledge_types
        if not stop <= first <= batch.last_offset:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Acknowledged offsets must be in ascending order, and must not overlap.")
        if len(types) not in (1, batch.last_offset - first + 1):
            raise KafkaError(ErrorCode.INVALID_REQUEST, "A batch needs one acknowledge type, or one for each of its offsets.")
        if not NO_DELAY <= batch.delay_ms <= DELAY_MS_MAX:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"The delay of an acknowledgement must be from 0 to {DELAY_MS_MAX} ms.")
        if batch.is_late and (first != batch.last_offset or types != [Verdict.ACCEPT] or not batch.reason):
            raise KafkaError(ErrorCode.INVALID_REQUEST, "A late acknowledgement must accept one offset, and have a reason.")
        for kind, same in groupby(types):
            if kind not in EVENTS or (_VERDICTS[kind].is_renewal and not renewing):
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"The acknowledge type {kind} is not allowed; use 0 to 3, or 4 with IsRenewAck.")
            stop = batch.last_offset + 1 if len(types) == 1 else first + len(list(same))
            verdict = _VERDICTS[kind]
            note = batch.reason, batch.delay_ms, batch.is_postponed, batch.is_late, batch.leader_epoch, batch.task, batch.has_begun
            found.append(Acknowledgement(first, stop, verdict, *note))
            first = stop
    return found
