"""Reads the relay's gauges. Each scrape asks the database, so a relay that stands by reports the same rows as the one at work."""

from __future__ import annotations

from collections.abc import Iterator

from chronik._topics.outbox.database import DatabaseError, open_database
from chronik._topics.outbox.status import read_status


def read_gauges(url: str) -> Iterator[tuple[str, str, float]]:
    """Yield the name, the help text and the value of each gauge."""
    try:
        with open_database(url) as database:
            status = read_status(database)
    except DatabaseError:
        status = None
    yield "chronik_outbox_database_up", "1 if the outbox can be read. Otherwise the other metrics are missing.", status is not None
    if status is None:
        return
    yield "chronik_outbox_relay_up", "1 if a relay is at work.", status.relay is not None
    yield "chronik_outbox_waiting_rows", "Committed rows that are not in their topics yet.", status.waiting
    yield "chronik_outbox_oldest_row_age_seconds", "Time since the oldest waiting row was inserted.", status.oldest_seconds
    yield "chronik_outbox_set_aside_rows", "Rows that were refused, and those that they hold back.", status.set_aside
    unserved = sum(one.waiting or 0 for one in status.other_outboxes if one.is_unserved)
    yield "chronik_outbox_unserved_rows", "Rows that wait in other schemas, whose outboxes have no relay.", unserved
    is_impeded = status.problem is not None or status.doubt is not None
    yield "chronik_outbox_relay_problem", "1 if the relay cannot send some rows, or may not see all.", is_impeded
    yield "chronik_outbox_pruning_problem", "1 if the relay cannot delete handled ids.", status.pruning_problem is not None
