"""Runs the relay's rounds in a test, on the caller's thread, until no row waits."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from chronik._clock import monotonic
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.retries import Backoff, is_retriable
from chronik._topics.errors import explained
from chronik._topics.link import link_to
from chronik._topics.outbox.cursors import is_a
from chronik._topics.outbox.database import Borrowed, Database, open_database
from chronik._topics.outbox.lease import Lease
from chronik._topics.outbox.relay import CLUSTER
from chronik._topics.outbox.rounds import TopicRelay
from chronik._topics.outbox.status import refused_rows
from chronik._topics.outbox.store import Store
from chronik._topics.outbox.using import connection_of

__tracebackhide__ = True  # as in `cluster`


def relay_all(given: object, check: bool, timeout_s: float) -> None:
    """See `Cluster.relay`."""
    with _opened(given) as database:
        lease = Lease(database, "a test")
        lease.maybe_take(by_force=True)
        _drain(Store(database, lease), monotonic() + timeout_s)
        lease.release()
        refused = refused_rows(database)
    if check and refused:
        raise AssertionError(f"row {refused[0].id} of the outbox is set aside: {refused[0].error}")


@contextmanager
def _opened(given: Any) -> Iterator[Database]:
    if is_a(given, "sqlalchemy.ext.asyncio", "AsyncEngine", "AsyncSession", "AsyncConnection"):
        raise TypeError("relay takes nothing asynchronous; write `await session.run_sync(kafka.relay)`, or the same with a connection")
    if isinstance(given, str) and "://" in given:
        with open_database(given) as database:
            yield database
    elif is_a(given, "sqlalchemy", "Engine"):
        with given.begin() as connection:
            yield Borrowed(connection_of(connection))
    else:
        yield Borrowed(connection_of(given))


def _drain(store: Store, end_s: float) -> None:
    link = link_to(CLUSTER)
    relays: dict[str, TopicRelay] = {}
    backoff = Backoff()
    with link.client() as client:
        while topics := store.waiting_topics():
            if monotonic() > end_s:
                raise AssertionError(f"rows of topic {topics[0]} still wait in the outbox")
            try:
                relays.setdefault(topics[0], TopicRelay(topics[0], store, link.schemas)).run_round(client)
                backoff.reset()
            except (ClientError, OSError) as error:
                pause_s = backoff.fail(error, monotonic())
                if not is_retriable(error) or monotonic() + 2 * pause_s > end_s:
                    raise AssertionError(f"rows of topic {topics[0]} wait in the outbox: {explained(error)}") from None
                time.sleep(pause_s)
