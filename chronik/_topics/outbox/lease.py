"""The right to relay, which one relay at a time has. Only the database's clock counts.

Safety does not depend on time: each change that a relay makes is in a transaction that finds its token, and a successor replaces the token.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager

from chronik._clock import wall_time
from chronik._topics.outbox.bookmark import Bookmark
from chronik._topics.outbox.database import Database
from chronik._topics.outbox.tables import Dialect, printable

LEASE_S = 5.0
RENEWAL_S = 1.0
TRUSTED_S = 2.0
RELAY_LOST_S = 2 * LEASE_S
"""By then, a relay that stands by would have taken over."""
PRUNING_PREFIX = "pruning: "
"""It marks a problem that holds back no row. One column has both kinds, so that the tables of every release can report them."""


class LeaseLostError(Exception):
    """Another relay has taken over, or a command has ended the tenure."""


def has_relay_sql(dialect: Dialect) -> str:
    """A condition on the row of the lease."""
    return f"abs({dialect.now_s} - renewed) <= {RELAY_LOST_S}"


def end_tenure(database: Database) -> None:
    """Call it first in the transaction of a command. It waits for the relay's own, and makes it begin anew, without what it remembers."""
    database.execute("update chronik_outbox_relay set token = ?, is_offered = true", secrets.token_hex(8))


class Lease:
    """One tenure of the relay `owner`. All methods but `maybe_take` raise LeaseLostError."""

    def __init__(self, database: Database, owner: str) -> None:
        self._database = database
        self._owner = owner
        self._token = secrets.token_hex(8)
        self._row = Bookmark(database, "chronik_outbox_relay", "token", self._token)
        self._now_s = database.dialect.now_s
        self._confirmed_s = 0.0
        """On the wall clock, which also counts the time in which the machine was suspended."""

    def maybe_take(self, by_force: bool = False) -> bool:
        held = "chronik_outbox_relay"
        is_free = f"? or {held}.is_offered or {held}.owner = ? or abs({self._now_s} - {held}.renewed) > {LEASE_S}"
        found = self._database.execute(f"select {is_free} from {held}", by_force, self._owner)
        if found and not found[0][0]:
            return False  # without a write, which would lock SQLite
        statement = f"""insert into {held} values (1, ?, ?, {self._now_s}, false, null) on conflict (id) do update
            set owner = excluded.owner, token = excluded.token, renewed = excluded.renewed, is_offered = false where {is_free} returning id"""
        return bool(self._database.execute(statement, self._owner, self._token, by_force, self._owner))

    def renew(self, problem: str | None, is_offered: bool) -> None:
        """`problem` is for the status. `is_offered`: another relay may take over at once."""
        self._update(", problem = ?, is_offered = ?", problem and printable(problem), is_offered)

    def check(self) -> None:
        """Call it before each request that writes to the cluster. A relay that was paused thus sends at most the request that it had begun."""
        if abs(wall_time() - self._confirmed_s) > TRUSTED_S:
            self._update()

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """It locks the lease, so no other relay or command changes the outbox meanwhile."""
        with self._database.transaction():
            if self._row.select("id", locks=True) is None:
                raise LeaseLostError
            yield

    def release(self) -> None:
        self._database.execute("delete from chronik_outbox_relay where token = ?", self._token)

    def _update(self, changes: str = "", *values: object) -> None:
        asked_s = wall_time()
        if not self._row.update(f"renewed = {self._now_s}{changes}", *values):
            raise LeaseLostError
        self._confirmed_s = asked_s
