"""Which failed connection ends a relay at its start."""

from types import SimpleNamespace

import psycopg
import pytest
from psycopg.pq import Ping

from chronik._topics.outbox.database import DatabaseError, open_database


@pytest.mark.parametrize(
    ("before", "after", "is_final"),
    [(Ping.OK, Ping.OK, True), (Ping.OK, Ping.NO_RESPONSE, False), (Ping.OK, Ping.REJECT, False), (Ping.REJECT, Ping.OK, False)],
)
def test_only_a_server_that_runs_before_and_after_has_refused(monkeypatch, before, after, is_final):
    def connect(*_, **__):
        raise psycopg.OperationalError("connection failed")

    pings = iter([before, after])
    monkeypatch.setattr(psycopg.pq, "PGconn", SimpleNamespace(ping=lambda _: next(pings)))
    monkeypatch.setattr(psycopg, "connect", connect)
    with pytest.raises(DatabaseError, match="connection failed") as caught:
        open_database("postgresql://shop@db.invalid/shop")
    assert caught.value.is_final == is_final
