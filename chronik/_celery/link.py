"""The sockets, threads and declarations of one kombu connection in this process."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from amqp.exceptions import ChannelError, RecoverableConnectionError
from kombu.exceptions import OperationalError

from chronik._celery import log
from chronik._celery.advice import ADVICE
from chronik._celery.events import EventSender
from chronik._celery.inboxes import Inboxes
from chronik._celery.provisioning import Provisioner
from chronik._celery.publishing import NoQueueError, Publisher
from chronik._celery.routing import Declared
from chronik._celery.settings import Settings
from chronik._forks import PerProcess
from chronik._jobs.client.labels import member_name
from chronik._kafka.client.connection.wakeup import Wakeup
from chronik._kafka.client.errors import ClientError, RefusedError
from chronik._kafka.client.retries import is_retriable
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.errors import ErrorCode

CONSUMER_TIMEOUT_S = 3.0
"""Of the requests that find leaders. A silent broker should not delay them for long."""
_LOGIN_ERRORS = (ErrorCode.SASL_AUTHENTICATION_FAILED, ErrorCode.UNSUPPORTED_SASL_MECHANISM, ErrorCode.ILLEGAL_SASL_STATE)
_inboxes = PerProcess(Inboxes)


class FinalError(ChannelError, OperationalError):  # type: ignore[misc]
    """Trying again does not help. kombu would do that without a pause, and for remote control without an end."""


@contextmanager
def translated() -> Iterator[None]:
    """Raise kombu's errors. Celery retries a connection error, and then raises `OperationalError`."""
    try:
        yield
    except ClientError as error:
        is_login = isinstance(error, RefusedError) and error.code in _LOGIN_ERRORS
        kind = RecoverableConnectionError if is_retriable(error) or is_login else FinalError
        raise kind(error.advised(ADVICE)) from error
    except OSError as error:
        raise RecoverableConnectionError(str(error)) from error
    except NoQueueError as error:
        raise FinalError(str(error)) from error


class Link:
    """The publishers and consumers of one kombu connection.

    It is never used across a fork: the child makes a new one. `queues` and `kinds`: see `Publisher`.
    """

    def __init__(self, settings: Settings, queues: dict[str, Declared], kinds: dict[str, str]) -> None:
        self.settings = settings
        self.inboxes = _inboxes.get()
        self.events = EventSender(Publisher(settings, queues, kinds))
        self._publisher = Publisher(settings, queues, kinds)
        self._turn = threading.RLock()
        self._wakeup: Wakeup | None = None
        self._consumers: list[ShareConsumer] = []

    @property
    def wakeup(self) -> Wakeup:
        """It is set when a message may have arrived."""
        if self._wakeup is None:
            self._wakeup = Wakeup()
        return self._wakeup

    @contextmanager
    def publisher(self) -> Iterator[Publisher]:
        """For one caller at a time. Raises kombu's errors."""
        with self._turn, translated():
            yield self._publisher

    def open_consumer(self, provisioner: Provisioner) -> ShareConsumer:
        names = self.settings.names
        client = self.settings.cluster.client(min(self.settings.cluster.timeout_s, CONSUMER_TIMEOUT_S))
        consumer = ShareConsumer(client, names.group, provisioner, self.wakeup.set, log, member_name("celery"))
        self._consumers.append(consumer)
        return consumer

    def close_consumer(self, consumer: ShareConsumer) -> None:
        if consumer in self._consumers:
            self._consumers.remove(consumer)
            consumer.close()

    def close(self) -> None:
        self.events.close()
        self._publisher.close()
        if self._wakeup is not None:
            self._wakeup.close()
