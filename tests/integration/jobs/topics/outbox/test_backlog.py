"""The relay's cursor in PostgreSQL, without a cluster: it skips no row, keeps the order, and visits no deleted ones."""

import random
from contextlib import ExitStack
from math import inf

import psycopg
import pytest

from chronik._topics.outbox import backlog, status
from chronik._topics.outbox.database import open_database
from chronik._topics.outbox.lease import Lease, LeaseLostError
from chronik._topics.outbox.store import Batch, Plan, Store
from tests.integration.jobs.topics.outbox.support import Shop, server

pytestmark = pytest.mark.slow
INSERT = "insert into chronik_outbox (topic) select %s from generate_series(1, %s) returning id"


@pytest.fixture(scope="module")
def postgres():
    with server("max_prepared_transactions=10", "fsync=off", "autovacuum=off") as started:
        yield started


class Mover:
    """The database's half of a relay. It sweeps only at its start, so nothing mends a fault of the cursor."""

    def __init__(self, stack, shop, monkeypatch):
        monkeypatch.setattr(backlog, "SWEEP_S_MIN", inf)
        monkeypatch.setattr(backlog, "SWEEP_S_MAX", inf)
        self.database = stack.enter_context(open_database(shop.url))
        self.store = Store(self.database, Lease(self.database, "mover"))
        self.store.lease.maybe_take()

    def round(self, topic, rows_max=5000):
        """Returns the ids that it has moved."""
        rows = self.store.read(topic, rows_max).rows
        ids = [row.id for row in rows]
        if rows:
            self.store.begin_round(topic, Plan(b"", 1, 0, [Batch(0, 0, ids)]), max(row.created_s for row in rows), {}, [])
            self.store.end_round(topic, ids, {}, Plan(b"", 1, 0, []))
        return ids

    def drain(self):
        moved = []
        while topics := self.store.waiting_topics():
            moved += self.round(topics[0])
        return moved


class Writer:
    """A connection whose transactions insert, undo savepoints, are prepared, and end. `rows`: the topics of its uncommitted rows, by id."""

    def __init__(self, stack, shop, name):
        self.connection = stack.enter_context(psycopg.connect(shop.url, autocommit=True))
        self.name = name
        self.rows = {}
        self.state = "idle"

    def step(self, chance):
        """Returns the rows that it has committed."""
        if self.state == "idle":
            self.connection.execute("begin")
            self.state = "open"
        choice = chance.random()
        if self.state == "open" and choice < 0.6:
            self._insert(chance)
        elif self.state == "open" and choice < 0.7:
            self.connection.execute(f"prepare transaction '{self.name}'")
            self.state = "prepared"
        else:
            return self.end(chance.choice(["commit", "commit", "commit", "rollback"]))
        return {}

    def _insert(self, chance):
        topic = chance.choice("abc")
        self.connection.execute("savepoint one")
        ids = [one for (one,) in self.connection.execute(INSERT, (topic, chance.choice([1, 1, 2, 9])))]
        ending = chance.choice(["release one", "rollback to one", "select 1"])
        self.connection.execute(ending)
        if ending != "rollback to one":
            self.rows |= dict.fromkeys(ids, topic)

    def end(self, how):
        self.connection.execute(f"{how} prepared '{self.name}'" if self.state == "prepared" else how)
        committed = self.rows if how == "commit" else {}
        self.rows = {}
        self.state = "idle"
        return committed


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_each_read_returns_the_lowest_committed_ids(shop, monkeypatch, seed):
    """The model is the set of committed rows. Writers also end between two statements of the relay."""
    monkeypatch.setattr(backlog, "STEP_IDS", 3)
    monkeypatch.setattr(backlog, "WINDOW_ROWS", 20)
    chance = random.Random(seed)
    waiting = {}
    with ExitStack() as stack:
        mover = Mover(stack, shop, monkeypatch)
        writers = [Writer(stack, shop, f"writer {seed} {number}") for number in range(4)]
        execute = mover.database.execute

        def write():
            (writer,) = chance.choices(writers, [20, 10, 3, 1])
            waiting.update(writer.step(chance))

        def execute_and_write(*arguments):
            rows = execute(*arguments)
            if chance.random() < 0.3:
                write()
            return rows

        monkeypatch.setattr(mover.database, "execute", execute_and_write)
        for _ in range(400):
            write()
            mover.store.waiting_topics()
            topic = chance.choice("abc")
            before = {one for one, name in waiting.items() if name == topic}
            moved = mover.round(topic, 12)
            last_id = moved[-1] if len(moved) == 12 else inf
            assert {one for one in before if one <= last_id} <= set(moved) and moved == sorted(moved)
            for one in moved:
                assert waiting.pop(one) == topic
        monkeypatch.setattr(mover.database, "execute", execute)
        for writer in writers:
            waiting.update(writer.end("commit"))
        assert sorted(mover.drain()) == sorted(waiting)


def test_the_rows_of_a_transaction_keep_their_order_across_the_cursor(shop, monkeypatch):
    with ExitStack() as stack:
        mover = Mover(stack, shop, monkeypatch)
        with shop.transaction() as slow:
            slow.execute(INSERT, ("a", 1))
            shop.execute(INSERT % ("'b'", 1000))
            assert len(mover.drain()) == 1000
            slow.execute(INSERT, ("a", 1))
        assert mover.round("a") == [1, 1002]


def test_a_writer_that_has_only_drawn_its_id_is_not_passed(shop, monkeypatch):
    with ExitStack() as stack:
        mover = Mover(stack, shop, monkeypatch)
        shop.execute(INSERT % ("'b'", 1))  # the first nextval would give its transaction an id
        with shop.transaction() as slow:
            slow.execute("lock chronik_outbox in row exclusive mode; select nextval(pg_get_serial_sequence('chronik_outbox', 'id'))")
            shop.execute(INSERT % ("'b'", 1000))
            assert len(mover.drain()) == 1001
            slow.execute("insert into chronik_outbox (id, topic) overriding system value values (2, 'a')")
        assert mover.drain() == [2]


def test_a_sweep_finds_the_rows_after_a_restart_of_the_ids(shop, monkeypatch):
    with ExitStack() as stack:
        mover = Mover(stack, shop, monkeypatch)
        shop.execute(INSERT % ("'a'", 1000))
        mover.drain()
        shop.execute("truncate chronik_outbox restart identity")
        shop.execute(INSERT % ("'a'", 2))
        assert mover.drain() == []
        with monkeypatch.context() as later:
            later.setattr(backlog, "monotonic", lambda: inf)
            assert mover.store.waiting_topics() == ["a"]
        assert mover.round("a") == [1, 2]


def test_retry_makes_the_relay_forget_its_cursor(shop, monkeypatch):
    """Otherwise later rows with the key would overtake those behind the cursor."""
    with ExitStack() as stack:
        mover = Mover(stack, shop, monkeypatch)
        shop.execute("insert into chronik_outbox (topic, error) values ('a', 'refused')")
        shop.execute(INSERT % ("'a'", 1000))
        mover.drain()
        assert status.retry(mover.database, []) == 1
        shop.execute(INSERT % ("'a'", 1))
        with pytest.raises(LeaseLostError):
            mover.round("a")


@pytest.mark.parametrize("holding", ["select 1", "insert into chronik_outbox (topic) values ('late')"])
def test_behind_a_held_snapshot_a_row_reads_no_more_pages_than_the_first(postgres, monkeypatch, holding):
    """A row is set aside all the while, and another topic waits."""
    shop = Shop(postgres.create_database())

    def pages_read():
        mover.database.execute("select pg_stat_force_next_flush()")
        return mover.database.execute("select sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read) from pg_statio_user_tables")[0][0]

    def move(rounds, rows):
        before = pages_read()
        for _ in range(rounds):
            mover.database.execute(INSERT % ("'a'", rows))
            assert "a" in mover.store.waiting_topics() and len(mover.round("a")) == rows
            mover.store.lease.renew(None, False)
        return pages_read() - before

    with ExitStack() as stack:
        mover = Mover(stack, shop, monkeypatch)
        shop.execute("insert into chronik_outbox (topic, error) values ('a', 'refused'), ('stuck', null)")
        holder = stack.enter_context(shop.transaction())
        holder.execute(f"set transaction isolation level repeatable read; {holding}")
        first = move(backlog.STEP_IDS, 1)
        move(400, 100)
        assert move(backlog.STEP_IDS, 1) <= 2 * first
