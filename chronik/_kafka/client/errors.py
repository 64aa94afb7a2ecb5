"""Errors of the client. All derive from `ClientError`.

Their texts state facts, and name no flag, argument or command. Each front end adds its own advice, by the `Cause` of an error.
The one exception is the command that grants a missing right, which is the same for all.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from enum import Enum, auto

from chronik._kafka.errors import ErrorCode
from chronik._kafka.security.rights import Needs


class Cause(Enum):
    """A problem whose remedy depends on the program that uses the client."""

    NO_BROKER = auto()
    NO_REGISTRY = auto()
    NO_ISSUER = auto()
    NO_CONTEXT = auto()
    CLOSED_BY_BROKER = auto()
    MECHANISM = auto()
    DENIED = auto()
    NO_TOPIC = auto()
    NO_PARTITION = auto()
    NO_GROUP = auto()
    NO_LEADER = auto()
    TOO_LARGE = auto()
    TOO_FEW_NODES = auto()
    BUFFER_FULL = auto()


Advice = Mapping[Cause, str]
NO_ADVICE: Advice = {}

DENIED = frozenset(
    {
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode.UNSUPPORTED_SASL_MECHANISM,
        ErrorCode.SASL_AUTHENTICATION_FAILED,
        ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH,
        ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED,
        ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    }
)
NO_TOPIC = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID})
NOT_FOUND = NO_TOPIC | {ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.BROKER_ID_NOT_REGISTERED}
TOO_LARGE = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE})

_NO_QUORUM = "a majority of its replicas must be running"
_REASONS: dict[int, str] = {
    ErrorCode.INVALID_TOPIC_EXCEPTION: "a topic's name has 1 to 249 ASCII letters, digits, '.', '_' and '-'; some names are reserved",
    ErrorCode.NOT_ENOUGH_REPLICAS: "fewer replicas are in sync than min.insync.replicas; start the missing nodes",
    ErrorCode.MESSAGE_TOO_LARGE: "a record is larger than max.message.bytes of the topic",
    ErrorCode.LEADER_NOT_AVAILABLE: f"the partition has no leader; {_NO_QUORUM}",
    ErrorCode.COORDINATOR_NOT_AVAILABLE: f"the partition of __consumer_offsets that holds this group has no leader; {_NO_QUORUM}",
    ErrorCode.INVALID_REPLICATION_FACTOR: "there are fewer nodes than replicas",
}
"""The meaning of an error, if the broker does not say it."""
_CAUSES: dict[int, Cause] = {
    ErrorCode.MESSAGE_TOO_LARGE: Cause.TOO_LARGE,
    ErrorCode.LEADER_NOT_AVAILABLE: Cause.NO_LEADER,
    ErrorCode.COORDINATOR_NOT_AVAILABLE: Cause.NO_LEADER,
    ErrorCode.INVALID_REPLICATION_FACTOR: Cause.TOO_FEW_NODES,
}
"""For the errors that have one of the `_REASONS`. A broker's own text says what to do."""


def code_name(code: int) -> str:
    """Kafka's name of an error code."""
    try:
        return ErrorCode(code).name
    except ValueError:
        return f"Kafka error {code}"


class ClientError(Exception):
    """The root of the client's errors."""

    def __init__(self, text: str, cause: Cause | None = None) -> None:
        super().__init__(text)
        self.cause = cause

    def advised(self, advice: Advice) -> str:
        """Its text, with a front end's advice."""
        return f"{self}{self._remedy(advice)}"

    def _remedy(self, advice: Advice) -> str:
        return f"; {advice[self.cause]}" if self.cause is not None and self.cause in advice else ""


class RefusedError(ClientError):
    """A broker returned an error. `what` was requested, `code` is Kafka's, and `message` is the text that came with it."""

    def __init__(self, what: str, code: int, message: str | None = None, cause: Cause | None = None, needs: Needs | None = None) -> None:
        self.needs = needs
        self.what = what
        self.code = code
        self.message = message
        if cause is None and code in DENIED:
            cause = Cause.DENIED
        elif cause is None and not message:
            cause = _CAUSES.get(code)
        super().__init__(self._text(""), cause)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.what, self.code, self.message, self.cause, self.needs)

    def advised(self, advice: Advice) -> str:
        return self._text(self._remedy(advice))

    def _text(self, remedy: str) -> str:
        name = code_name(self.code)
        reason = self.message or _REASONS.get(self.code)
        grant = None if self.needs is None else self.needs.grant(self.code)
        if grant is not None:
            reason = reason and reason.removesuffix(".")
            remedy = f"; grant the right with `{grant}`{remedy}"
        if not reason or reason == name:
            return f"{self.what}: {name}{remedy}"
        return f"{self.what}: {reason}{remedy} ({name})"


class LeaderRefusedError(RefusedError):
    """The error is from a partition's leader, which may not know a new topic yet. Only the metadata says that a topic is missing."""


class TopicReplacedError(RefusedError):
    """A topic was deleted while it was in use, and another one has its name."""


class NetworkError(ClientError, ConnectionError):
    """The connection to one broker has failed."""


class UnansweredError(NetworkError):
    """The connection failed after the request was sent: nobody knows whether it was executed."""


class UnreachableError(ClientError):
    """No broker responds, or the leader or coordinator stayed away until the timeout."""


class NoBrokerError(UnreachableError):
    """Every known address has failed."""


class UnknownResultError(UnreachableError):
    """A change was requested, and may or may not have been made."""


class UnsupportedApiError(ClientError):
    """The broker has no version of an API in common with this client."""


class InvalidResponseError(ClientError):
    """A response cannot be decoded."""


class ConsumerStateError(ClientError):
    """The subscription, assignment or membership of a consumer does not allow the request."""


def refusal(code: int, what: str, message: str | None = None, kind: type[RefusedError] = RefusedError, needs: Needs | None = None) -> ClientError:
    """The error for a code. `what` was requested: it may have happened nevertheless if the broker reports a timeout."""
    if code == ErrorCode.REQUEST_TIMED_OUT:
        return UnknownResultError(f"{what}: not finished in time. The change may still be made; look before you try again")
    return kind(what, code, message, needs=needs)


def check(code: int, what: str, message: str | None = None, needs: Needs | None = None) -> None:
    """Raise an error unless `code` is 0."""
    if code:
        raise refusal(code, what, message, needs=needs)


@contextmanager
def ignoring(*codes: int) -> Iterator[None]:
    """End the block quietly after a refusal with one of these codes, as `contextlib.suppress` does."""
    try:
        yield
    except RefusedError as error:
        if error.code not in codes:
            raise


def check_leader(code: int, what: str, message: str | None = None, needs: Needs | None = None) -> None:
    """`check` for the response of a partition's leader."""
    if code:
        raise refusal(code, what, message, LeaderRefusedError, needs)
