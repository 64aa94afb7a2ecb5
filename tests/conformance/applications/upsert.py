"""Debezium's recipe feeds `chronik export --upsert` from a table with long values, which PostgreSQL leaves out of the log of an update."""

import random
import subprocess
import sys
from base64 import b64encode
from contextlib import ExitStack, closing
from pathlib import Path
from uuid import UUID

import psycopg
from obstore.store import LocalStore
from psycopg.rows import dict_row
from psycopg.types.json import Jsonb

from chronik._sql.debezium import PLACEHOLDER
from tests.conformance.applications import programs
from tests.conformance.applications.traffic import Tally
from tests.support.delta_reader import read_rows
from tests.support.processes import ProcessCluster
from tools.harness.ports import free_ports
from tools.harness.postgres import Postgres, find_programs

TOPIC = "shop.public.orders"
ROUNDS = 4
STEPS = 40
LONG_COLUMNS = {
    "body": ("text", lambda chance: chance.randbytes(4000).hex()),
    "data": ("bytea", lambda chance: chance.randbytes(6000)),
    "document": ("jsonb", lambda chance: Jsonb([chance.randbytes(4000).hex()])),
    "tags": ("text[]", lambda chance: [chance.randbytes(2000).hex() for _ in range(3)]),
    "numbers": ("bigint[]", lambda chance: [chance.getrandbits(60) for _ in range(1000)]),
    "ids": ("uuid[]", lambda chance: [UUID(bytes=chance.randbytes(16)) for _ in range(400)]),
}
"""The type of each, and a value that does not compress."""
AS_IN_EVENTS = "select id, item, body, data, document::text, tags, numbers, ids::text[] from orders"


class Orders:
    """Changes the table at random. Each change writes the next word, so that its arrival can be waited for."""

    def __init__(self, connection):
        self.words = 0
        self._run = connection.execute
        self._chance = random.Random(1)
        self._ids = []
        self._run("alter table orders " + ", ".join(f"add {name} {kind}" for name, (kind, _) in LONG_COLUMNS.items()))

    def insert(self):
        values = self._values(LONG_COLUMNS)
        statement = f"insert into orders ({', '.join(values)}) values ({', '.join(['%s'] * len(values))}) returning id"
        self._ids.append(self._run(statement, list(values.values())).fetchone()["id"])

    def update(self):
        values = self._values([name for name in LONG_COLUMNS if self._chance.random() < 0.1])
        self._run(
            f"update orders set {', '.join(f'{name} = %s' for name in values)} where id = %s", [*values.values(), self._chance.choice(self._ids)]
        )

    def replace(self):
        self._run("delete from orders where id = %s", [self._ids.pop(self._chance.randrange(len(self._ids)))])
        self.insert()

    def step(self):
        self._chance.choices((self.insert, self.update, self.replace), (1, 8, 1))[0]()

    def rows(self):
        return {row["id"]: row | {"data": b64encode(row["data"]).decode()} for row in self._run(AS_IN_EVENTS)}

    def _values(self, names):
        self.words += 1
        return {"item": f"word-{self.words - 1}"} | {name: LONG_COLUMNS[name][1](self._chance) for name in names}


class WordsAndPlaceholders(Tally):
    placeholders = 0

    def count(self, value):
        self.placeholders += value is not None and PLACEHOLDER.encode() in value
        super().count(value or b"")


def with_debezium(recipe, folder):
    installed = programs.install(recipe)
    with ExitStack() as stack:
        cluster = stack.enter_context(ProcessCluster(folder))
        postgres = stack.enter_context(Postgres(find_programs(), "wal_level=logical"))
        connection = stack.enter_context(psycopg.connect(postgres.url(), autocommit=True, row_factory=dict_row))
        connection.execute(recipe.sql)
        orders = Orders(connection)
        for _ in range(10):
            orders.insert()
        addresses = {"127.0.0.1:9092": cluster.bootstrap, "127.0.0.1:8083": f"127.0.0.1:{free_ports(1)[0]}", '"5432"': f'"{postgres.port}"'}
        tally = stack.enter_context(closing(WordsAndPlaceholders(cluster.bootstrap, TOPIC, "word")))
        application = stack.enter_context(programs.running(recipe.with_texts(addresses), installed, folder / "application"))
        application.wait_until("the snapshot", lambda: tally.has(orders.words))
        for _ in range(ROUNDS):
            for _ in range(STEPS):
                orders.step()
            application.wait_until("the changes", lambda: tally.has(orders.words))
            check_export(cluster, folder / "table", orders.rows())
        assert tally.placeholders, "Debezium has left no value out"
        return f"{len(orders.rows())} rows equal their table after {ROUNDS} exports; {tally.placeholders} of {orders.words} events lacked values"


def check_export(cluster, table, wanted):
    command = [Path(sys.executable).with_name("chronik"), "export", TOPIC, "--delta", table, "--upsert", "--no-registry"]
    done = subprocess.run([*command, "--bootstrap-server", cluster.bootstrap, "--timeout", "60"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "warning" not in done.stderr, done.stderr
    found = [row["after"] for row in read_rows(LocalStore(table))]
    assert sorted(row["id"] for row in found) == sorted(wanted)
    differences = [(row["id"], name, str(value)[:60]) for row in found for name, value in row.items() if value != wanted[row["id"]][name]]
    assert not differences, differences
