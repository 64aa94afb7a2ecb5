"""The cluster that an outbox belongs to. A relay with a wrong CHRONIK_URL would otherwise take its rows away.

The first round records it, in the table of the plans, under a name that no topic can have. So it needs no migration, and no further right.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Self

import msgspec

from chronik._kafka.client.connection.client import Client
from chronik._topics.errors import TopicError
from chronik._topics.link import Link
from chronik._topics.outbox.database import Database
from chronik._topics.outbox.lease import Lease

log = logging.getLogger("chronik")

ROW_NAME = "(cluster)"
_LOOPBACK = ("localhost", "127.0.0.1", "::1")


class WrongClusterError(TopicError):
    """The outbox belongs to another cluster than the relay's."""


class Home(msgspec.Struct, frozen=True):
    """A cluster's id, and the addresses by which a relay has reached it."""

    cluster_id: str
    servers: Sequence[tuple[str, int]]

    @classmethod
    def of(cls, link: Link, client: Client) -> Self:
        """Raises ClientError."""
        if client.cluster_id is None:
            client.metadata([])
        return cls(client.cluster_id or "", list(link.cluster.servers))

    def __str__(self) -> str:
        return f"{self.cluster_id} at {','.join(f'{host}:{port}' for host, port in self.servers)}"

    def shares_address_with(self, other: Home) -> bool:
        """The ports of this machine count as one address, because clusters for development and tests come and go there."""
        own, others = ({"local" if host in _LOOPBACK else (host, port) for host, port in one.servers} for one in (self, other))
        return bool(own & others)


def check_home(database: Database, own: Home) -> Home | None:
    """Returns the recorded one. Raises WrongClusterError, unless `own` is that cluster, or has taken its place."""
    found = database.execute("select plan from chronik_outbox_plan where topic = ?", ROW_NAME)
    if not found:
        return None
    recorded = msgspec.json.decode(found[0][0], type=Home)
    if recorded.cluster_id != own.cluster_id and not recorded.shares_address_with(own):
        raise WrongClusterError(
            f"this outbox belongs to the cluster {recorded}, but the relay has reached {own}; "
            "correct CHRONIK_URL, or run `chronik outbox adopt` if its rows should go there from now on"
        )
    return recorded


def record_home(database: Database, own: Home) -> None:
    statement = "insert into chronik_outbox_plan values (?, ?, 0, 0) on conflict (topic) do update set plan = excluded.plan"
    database.execute(statement, ROW_NAME, msgspec.json.encode(own).decode())


class HomeGuard:
    """Checks the cluster before each round of one tenure. It asks the database only when the cluster's id changes."""

    def __init__(self, database: Database, lease: Lease, link: Link) -> None:
        self._database = database
        self._lease = lease
        self._link = link
        self._accepted: Home | None = None

    def check(self, client: Client) -> None:
        """Raises WrongClusterError, ClientError, DatabaseError and LeaseLostError."""
        own = Home.of(self._link, client)
        if own == self._accepted:
            return
        with self._lease.transaction():
            recorded = check_home(self._database, own)
            if recorded != own:
                record_home(self._database, own)
        self._accepted = own
        if recorded is not None and recorded.cluster_id != own.cluster_id:
            log.warning("Outbox: the cluster %s has replaced %s. Rows that were sent to the former one are not sent again", own, recorded)
