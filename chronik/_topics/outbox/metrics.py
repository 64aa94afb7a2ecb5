"""The relay's metrics for Prometheus. Each scrape asks the database, so a relay that stands by reports the same rows as the one at work."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client import CollectorRegistry, start_http_server
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from chronik._topics.errors import TopicError
from chronik._topics.outbox.database import DatabaseError, open_database
from chronik._topics.outbox.status import read_status


class _Gauges(Collector):
    def __init__(self, url: str) -> None:
        self._url = url

    def collect(self) -> Iterator[GaugeMetricFamily]:
        try:
            with open_database(self._url) as database:
                status = read_status(database)
        except DatabaseError:
            status = None
        yield GaugeMetricFamily(
            "chronik_outbox_database_up", "1 if the outbox can be read. Otherwise the other metrics are missing.", status is not None
        )
        if status is None:
            return
        yield GaugeMetricFamily("chronik_outbox_relay_up", "1 if a relay is at work.", status.relay is not None)
        yield GaugeMetricFamily("chronik_outbox_waiting_rows", "Committed rows that are not in their topics yet.", status.waiting)
        yield GaugeMetricFamily("chronik_outbox_oldest_row_age_seconds", "Time since the oldest waiting row was inserted.", status.oldest_seconds)
        yield GaugeMetricFamily("chronik_outbox_set_aside_rows", "Rows that were refused, and those that they hold back.", status.set_aside)
        unserved = sum(one.waiting or 0 for one in status.other_outboxes if one.is_unserved)
        yield GaugeMetricFamily("chronik_outbox_unserved_rows", "Rows that wait in other schemas, whose outboxes have no relay.", unserved)
        is_impeded = status.problem is not None or status.doubt is not None
        yield GaugeMetricFamily("chronik_outbox_relay_problem", "1 if the relay cannot send some rows, or may not see all.", is_impeded)
        yield GaugeMetricFamily("chronik_outbox_pruning_problem", "1 if the relay cannot delete handled ids.", status.pruning_problem is not None)


def serve_metrics(url: str, host: str, port: int) -> None:
    """Serves in the background until the process ends. Raises TopicError."""
    registry = CollectorRegistry()
    registry.register(_Gauges(url))
    try:
        start_http_server(port, host, registry)
    except (OSError, OverflowError) as error:
        raise TopicError(f"the metrics cannot be served at {host}:{port}: {error}; choose another address with --metrics") from None
