"""The numbers in ShareFetch and ShareAcknowledge that brokers and clients must agree on, with Chronik's own (docs/adr/0112)."""

from __future__ import annotations

from enum import IntEnum
from functools import cached_property
from typing import NamedTuple

OPEN, CLOSE = 0, -1
"""The epochs that open and close a share session."""
EPOCH_MAX = 2**31 - 1

RECORD_LIMIT = 1
"""The acquire mode that fills `max_records`. Mode 0 prefers to end with a whole batch. Neither exceeds it."""
PREFETCH = 100
"""Not in Kafka: `RECORD_LIMIT` for a worker that holds records for long, also before it begins with them.

A repeated delivery counts only after `Verdict.BEGIN`, and the worker can take its locks along to a new leader.
"""
RECLAIM_MS = 2_000
"""A new leader delivers nothing to such workers for this long, so that they can take their locks back first."""

NO_DELAY = -1
"""In an acknowledgement: the group's backoff applies."""
NO_LEADER_EPOCH = -1
"""In an acknowledgement: the member has got the records in this session, or does not know their epoch."""
DELAY_MS_MAX = 365 * 86_400_000
FAILURES_MAX = 4095
"""A leader counts the failures of a record up to this number."""
CANCELLED = "An operator has cancelled the job."
"""A leader refuses the renewal of a cancelled job with this message. It is part of the protocol."""
WORKER_LOST = "WorkerLost"
"""A leader names this exception if a job's member is gone. It is part of the protocol."""
REASON_BYTES_MAX = 4096
_OMISSION = b"\n[...]\n"


def shortened(reason: str, bytes_max: int = REASON_BYTES_MAX) -> str:
    """Return at most `bytes_max` of valid UTF-8. The middle is left out, because a traceback names its error at one of its ends."""
    data = reason.encode(errors="backslashreplace")
    if len(data) > bytes_max:
        half = (bytes_max - len(_OMISSION)) // 2
        data = data[:half] + _OMISSION + data[-half:]
    return data.decode(errors="ignore")


class Verdict(IntEnum):
    """Kafka's acknowledge types. GAP: the client has found no job at the offset. BEGIN, not in Kafka: RENEW, and the work has begun."""

    GAP = 0
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4
    BEGIN = 100
    START = 101
    """Not in Kafka: RENEW, and the job must never be delivered again. It is given up if its member is lost (docs/adr/0158)."""

    @cached_property
    def keeps_lock(self) -> bool:
        return self >= Verdict.RENEW

    @cached_property
    def is_renewal(self) -> bool:
        """Whether its request needs IsRenewAck, and so cannot fetch."""
        return self in (Verdict.RENEW, Verdict.BEGIN)


NO_TIMEOUT = -1


class CallRules(NamedTuple):
    """What a member says about its work. `are_counted`: it counts calls, not deliveries.

    `timeout_ms`: a call may take so long, also without a renewal. It is `NO_TIMEOUT` if a call may take any time, and 0 if the member does not say.
    `are_reported`: its renewals say which calls have begun, so its other jobs are only fetched.
    """

    are_counted: bool = False
    timeout_ms: int = 0
    are_reported: bool = False


class Ending(IntEnum):
    """How the last delivery of a record has ended. The numbers are stored, and sent to members that count calls (docs/adr/0136)."""

    UNKNOWN = -1
    """The leader counts deliveries, not calls."""
    NONE = 0
    """It is new, or has failed with a verdict."""
    POSTPONED = 1
    INTERRUPTED = 2
    """Without a verdict, and without BEGIN."""
    CRASHED = 3
    """Without a verdict, after BEGIN."""
