"""The exceptions of `chronik.Topic`, and the advice that they add to those of the client library."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta

from chronik._errors import Error
from chronik._kafka.client.errors import Advice, Cause, ClientError
from chronik._kafka.client.settings.errors import ARGUMENTS, SettingError
from chronik._topics.times import seconds_of

ADVICE: Advice = {
    Cause.NO_BROKER: "start a cluster with `chronik dev`, or name yours in CHRONIK_URL",
    Cause.NO_REGISTRY: "name one in CHRONIK_REGISTRY_URL; a node needs schema_registry_port",
    Cause.CLOSED_BY_BROKER: "if it wants a login or TLS, write the URL as chroniks://user:password@host:port",
    Cause.MECHANISM: "choose one in the URL, as in ?login_method=SCRAM-SHA-256",
    Cause.DENIED: "see docs/guides/python.md#rights",
    Cause.TOO_LARGE: "send a reference to large data, or raise that setting with `chronik config set topic`",
    Cause.BUFFER_FULL: "wait for some sends before you begin more, or use send_many",
}
_SETTINGS = ARGUMENTS | {
    "servers": "the URL (url= or CHRONIK_URL)",
    "registry": "the registry's URL (registry= or CHRONIK_REGISTRY_URL)",
    "user": "a login, as in chronik://user:password@host:port",
    "sasl_mechanism": "login_method",
    "tls_ca": "chroniks:// and ssl_ca_certs",
}


class TopicError(Error):
    """The base of the errors that topics and handlers raise. Its text has the reason, and what to do."""

    __module__ = "chronik"


class SendError(TopicError):
    """The cluster has not confirmed a value.

    Attributes:
        may_be_stored: False if the cluster certainly lacks the unconfirmed values. Otherwise, sending them again can store them twice.
        sent: how many values at the beginning of `send_many` are confirmed.
    """

    __module__ = "chronik"
    _found_no_broker = False

    def __init__(self, text: str, may_be_stored: bool = False, sent: int = 0) -> None:
        super().__init__(text)
        self.may_be_stored = may_be_stored
        self.sent = sent


class InvalidValueError(TopicError, ValueError):
    """A value or a record does not fit the topic's type.

    Attributes:
        sent: how many values at the beginning of `send_many` are stored.
    """

    __module__ = "chronik"
    sent = 0


class Retry(Exception):
    """Raise it in a handler to get the value again later. That uses up no attempt.

    Args:
        after: the wait, in seconds or as a timedelta.
    """

    __module__ = "chronik"

    def __init__(self, after: float | timedelta) -> None:
        super().__init__(after)
        self.after = seconds_of(after, "after")


class Reject(Exception):
    """Raise it in a handler to make the value a dead letter at once. Its argument is the reason."""

    __module__ = "chronik"


def explained(error: BaseException) -> str:
    """The text of an error, with the advice for users of `Topic`."""
    if isinstance(error, SettingError):
        return error.worded(_SETTINGS)
    return error.advised(ADVICE) if isinstance(error, ClientError) else str(error)


@contextmanager
def translated(kind: type[TopicError] = TopicError) -> Iterator[None]:
    """Raise the errors of the client library as `kind`."""
    try:
        yield
    except (ClientError, OSError) as error:
        raise kind(explained(error)) from None
