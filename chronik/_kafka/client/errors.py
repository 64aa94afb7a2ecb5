"""Errors of the Kafka client of the command line. Their texts say what happened and why."""

from __future__ import annotations

from chronik._kafka.errors import ErrorCode

_OTHERS = {
    113: "STALE_MEMBER_EPOCH",
}
"""Codes of other brokers that Chronik never returns."""
_NO_QUORUM = "a majority of its replicas must be running: see `kraft-ctl partitions --problems`"
_REASONS: dict[int, str] = {
    ErrorCode.INVALID_TOPIC_EXCEPTION: "a topic's name has 1 to 249 ASCII letters, digits, '.', '_' and '-'; some names are reserved",
    ErrorCode.NOT_ENOUGH_REPLICAS: "fewer replicas are in sync than min.insync.replicas; start the missing nodes",
    ErrorCode.MESSAGE_TOO_LARGE: "a record is larger than max.message.bytes of the topic; raise that, or use --compression",
    ErrorCode.LEADER_NOT_AVAILABLE: f"the partition has no leader; {_NO_QUORUM}",
    ErrorCode.COORDINATOR_NOT_AVAILABLE: f"the partition of __consumer_offsets that holds this group has no leader; {_NO_QUORUM}",
    ErrorCode.INVALID_REPLICATION_FACTOR: "there are fewer nodes than replicas; start more nodes, or choose fewer --replicas",
}
"""What an error means and what to do, if the broker does not say it."""
DENIED = frozenset({29, 30, 31, 33, 53, 58, 63, 64, 65})
NOT_FOUND = frozenset(
    {ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.BROKER_ID_NOT_REGISTERED}
)
RETRIABLE = frozenset(
    {
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.NOT_CONTROLLER,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.OFFSET_NOT_AVAILABLE,
        ErrorCode.UNSTABLE_OFFSET_COMMIT,
        ErrorCode.THROTTLING_QUOTA_EXCEEDED,
    }
)
"""Temporary errors that prove that the request had no effect, or whose repetition is harmless."""
_PASSING = frozenset({ErrorCode.REQUEST_TIMED_OUT, ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.BROKER_ID_NOT_REGISTERED})


def code_name(code: int) -> str:
    """Kafka's name of an error code."""
    try:
        return ErrorCode(code).name
    except ValueError:
        return _OTHERS.get(code, f"Kafka error {code}")


class RefusedError(Exception):
    """A broker returned an error. `code` is Kafka's, and `message` is the text that came with it."""

    def __init__(self, what: str, code: int, message: str | None = None) -> None:
        self.code, self.message = code, message
        name, message = code_name(code), message or _REASONS.get(code)
        super().__init__(f"{what}: {message} ({name})" if message and message != name else f"{what}: {name}")


class UnreachableError(Exception):
    """No broker responds, or the leader or coordinator stayed away until the timeout."""


class UnknownResultError(UnreachableError):
    """The connection failed after a change was requested. It may or may not have been made."""


class ConsumerStateError(Exception):
    """The subscription, assignment or membership of a consumer does not allow the request."""


START_ADVICE = "; start the cluster, or name others with --bootstrap-server"


def without_flags(error: Exception) -> str:
    """Its text for a program that is not `kraft-ctl`."""
    return str(error).removesuffix(START_ADVICE)


def is_temporary(error: Exception) -> bool:
    """Whether a request that may be repeated can succeed later, without anybody's help."""
    if isinstance(error, RefusedError):
        return error.code in RETRIABLE or error.code in _PASSING
    return isinstance(error, OSError | UnreachableError)


def check(code: int, what: str, message: str | None = None) -> None:
    """Raise an error unless `code` is 0. `what` was requested: it may have happened nevertheless if the broker reports a timeout."""
    if code == ErrorCode.REQUEST_TIMED_OUT:
        raise UnknownResultError(f"{what}: not finished in time. The change may still be made; look before you try again")
    if code:
        raise RefusedError(what, code, message)
