"""A relay in a database with the settings of production: policies, triggers, isolation levels, schemas, a pool, and tables of 0.5.0."""

import json
import shutil
import signal
import subprocess
from contextlib import contextmanager

import psycopg
import pytest

import chronik
from chronik._topics.outbox.database import DatabaseError, open_database
from chronik._topics.outbox.tables import HANDLED, POSTGRESQL, TABLES
from tests.integration.jobs.topics.outbox.support import Shop, outbox, relaying, sql
from tests.integration.jobs.topics.support import values, wait_for_text
from tests.support.conditions import WAIT_S
from tests.support.needs import lacking
from tools.harness.ports import free_ports
from tools.harness.postgres import AS_NOBODY

pytestmark = pytest.mark.slow
numbers = chronik.Topic("numbers", int)


def as_relay(shop):
    """The URL of a new user with the rights of the guide."""
    user = f"relay_{shop.url.rpartition('/')[2]}"
    shop.execute(f"create user {user}; grant select, insert, update, delete on {', '.join(TABLES)}, {HANDLED} to {user}")
    return shop.url.replace("postgres@", f"{user}@")


def in_schema(url, search_path):
    return f"{url}?options=-csearch_path%3D{search_path}"


def wait_until_sent(kafka, shop):
    kafka.wait_for(lambda: shop.count() == 0, WAIT_S)


def problem(shop):
    return "".join(text or "" for (text,) in shop.execute("select problem from chronik_outbox_relay"))


@contextmanager
def pgbouncer(kafka, postgres, url, setting=""):
    """Yields `url` through a pool in the mode `transaction`."""
    program = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer") or lacking("PgBouncer is missing; run: apt-get install pgbouncer")
    (port,) = free_ports(1)
    file = postgres.home / f"pool{port}.ini"
    lines = ["[databases]", f"* = host=127.0.0.1 port={postgres.port} user=postgres", "[pgbouncer]", "listen_addr=127.0.0.1", f"listen_port={port}"]
    file.write_text("\n".join([*lines, "unix_socket_dir=", "auth_type=any", "pool_mode=transaction", "default_pool_size=2", setting, ""]))
    pooled = url.replace(f":{postgres.port}/", f":{port}/")
    with subprocess.Popen([program, "--quiet", file], **AS_NOBODY) as pool:
        try:
            kafka.wait_for(lambda: psycopg.pq.PGconn.ping(pooled.encode()) == psycopg.pq.Ping.OK, WAIT_S)
            yield pooled
        finally:
            pool.kill()


def test_row_level_security_hides_no_row_silently(kafka, shop, tmp_path):
    url = as_relay(shop)
    shop.execute("alter table chronik_outbox enable row level security")
    shop.send(numbers, range(10), key="a")
    assert "select no row of chronik_outbox" in outbox("status", url, status=3)
    shop.execute("create policy reading on chronik_outbox for select using (true)")
    assert "update no row of chronik_outbox; run: create policy" in outbox(url, cluster=kafka.celery_url(), status=1)
    shop.execute("drop policy reading on chronik_outbox; create policy low on chronik_outbox using (id <= 4)")
    with relaying(kafka, tmp_path, url):
        kafka.wait_for(lambda: shop.count() == 6 and problem(shop), WAIT_S)
        assert "may hide rows" in outbox("status", url, status=1)
        assert "may hide rows" in shop.command("status", "--max-age", "1000", status=1)
        shop.execute(problem(shop).partition("run: ")[2])
        kafka.wait_for(lambda: shop.count() == 0 and not problem(shop), WAIT_S)
        assert outbox("status", url).startswith("OK")
        shop.execute("create policy none on chronik_outbox as restrictive using (false)")
        assert "restrictive policy may hide rows" in outbox("status", url, status=1)
    assert values(numbers) == list(range(10))


def test_rows_that_cannot_be_deleted_are_stored_once_and_stop_no_other_topic(kafka, shop, tmp_path):
    shop.execute("create function keep() returns trigger language plpgsql as 'begin return null; end'")
    shop.execute("create trigger kept before delete on chronik_outbox for each row when (old.topic = 'numbers') execute function keep()")
    shop.send(numbers, range(10), key="a")
    with relaying(kafka, tmp_path, shop.url):
        kafka.wait_for(lambda: "did not delete sent rows of topic numbers" in problem(shop), WAIT_S)
        shop.send(chronik.Topic("others", int), [1])
        kafka.wait_for(lambda: shop.count() == 10, WAIT_S)
        shop.command("status", "--max-age", "1000", status=1)
        shop.execute("drop trigger kept on chronik_outbox")
        wait_until_sent(kafka, shop)
    assert values(numbers) == list(range(10))


@pytest.mark.parametrize(("event", "table", "headers"), [("insert", "chronik_outbox_plan", "null"), ("update", "chronik_outbox", "'no JSON'")])
def test_other_changes_that_the_database_ignores_are_errors(kafka, shop, event, table, headers):
    shop.execute("create function ignore() returns trigger language plpgsql as 'begin return null; end'")
    shop.execute(f"create trigger ignored before {event} on {table} for each row execute function ignore()")
    shop.execute(f"insert into chronik_outbox (topic, value, headers) values ('numbers', '1', {headers})")
    with pytest.raises(chronik.TopicError, match=f"trigger or rule on {table} "):
        kafka.relay(shop.url)
    assert values(numbers) == []


def test_neither_relay_nor_status_aborts_a_serializable_transaction(kafka, shop, tmp_path):
    """The transaction has read what another one changes. A serializable read of its row would make it the middle of a dangerous chain."""
    shop.execute(f"alter database {shop.url.rpartition('/')[2]} set default_transaction_isolation = serializable")
    shop.execute("create table prices as select 240 as cents")
    with relaying(kafka, tmp_path, shop.url):
        wait_for_text(kafka, tmp_path / "log", "relaying to")
        with shop.transaction() as ordering:
            ordering.execute("select cents from prices")
            shop.execute("update prices set cents = 250")
            numbers.send(1, using=ordering)
            shop.send(numbers, [2])
            kafka.records("numbers", 1, timeout=WAIT_S)
            shop.command("status")
        wait_until_sent(kafka, shop)
    assert sorted(values(numbers)) == [1, 2]


def test_the_status_sees_the_rows_of_a_tenant_without_a_relay(kafka, postgres, tmp_path):
    url = postgres.create_database()
    sql(url, 'create schema "Acme ?%"')
    tenant = Shop(in_schema(url, "%22Acme%5C%20%3F%25%22,public"))
    shared = Shop(url)
    with relaying(kafka, tmp_path, url):
        wait_for_text(kafka, tmp_path / "log", "relaying to")
        assert shared.command("status").startswith("OK")
        tenant.send(numbers, range(10), key="a")
        shown = shared.command("status", status=2)
        assert '10 rows wait in schema "Acme ?%", which has no relay' in shown
        stranger = as_relay(shared)
        assert "cannot be read" in json.loads(outbox("status", "--json", stranger, status=1))["reason"]
        assert outbox("status", "--own-schema", stranger).startswith("OK")
        with relaying(kafka, tmp_path, url + shown.rpartition("end the URL with ")[2].strip()):
            wait_until_sent(kafka, tenant)
            assert shared.command("status").startswith("OK")
    assert values(numbers) == list(range(10))


def test_the_status_sees_the_rows_that_a_tenant_has_set_aside(kafka, postgres, tmp_path):
    url = postgres.create_database()
    sql(url, "create schema acme")
    tenant = Shop(in_schema(url, "acme"))
    shared = Shop(url)
    tenant.execute("insert into chronik_outbox (topic, error) values ('numbers', 'refused')")
    with relaying(kafka, tmp_path, url):
        wait_for_text(kafka, tmp_path / "log", "relaying to")
        assert "1 rows are set aside in schema acme" in shared.command("status", status=1)
        assert shared.command("status", "--own-schema").startswith("OK")
        tenant.command("discard", "--all")
        assert shared.command("status").startswith("OK")


@pytest.mark.parametrize("setting", ["", "ignore_startup_parameters=options"])
def test_a_schema_behind_pgbouncer(kafka, postgres, setting):
    url = postgres.create_database()
    sql(url, "create schema shop")
    with pgbouncer(kafka, postgres, url, setting) as pooled:
        outbox("create", in_schema(pooled, "shop"))
        with psycopg.connect(in_schema(url, "shop")) as connection:
            numbers.send_many(range(10), key="a", using=connection)
        kafka.relay(in_schema(pooled, "shop"))
        left = "select current_setting('search_path'), current_setting('statement_timeout'), current_setting('enable_sort')"
        assert sql(pooled, left) == sql(url, left)
    assert values(numbers) == list(range(10))


def test_two_relays_behind_pgbouncer(kafka, postgres, shop, tmp_path):
    with pgbouncer(kafka, postgres, shop.url) as pooled, relaying(kafka, tmp_path, pooled) as first:
        wait_for_text(kafka, tmp_path / "log", "relaying to")
        with relaying(kafka, tmp_path, pooled):
            for number in range(40):
                shop.send(numbers, [number], key="a")
                if number == 30:
                    first.send_signal(signal.SIGSTOP)
            wait_until_sent(kafka, shop)
    assert values(numbers) == list(range(40))


def test_other_options_of_the_url_stay(shop):
    with open_database(f"{shop.url}?options=-c%20work_mem%3D7MB%20--search-path%3Dpublic%20-cgeqo%3Doff") as database:
        found = database.execute("select current_setting('work_mem'), current_setting('search_path'), current_setting('geqo')")
    assert found == [("7MB", "public", "off")]


def test_each_statement_has_a_deadline(shop):
    with open_database(shop.url, statement_s=1) as database:
        for run in (database.execute, database.has_rows):
            with pytest.raises(DatabaseError, match=r"statement timeout|has not answered"):
                run("select pg_sleep(1000)")


def test_tables_of_0_5_work_and_one_command_updates_them_beside_a_writer(kafka, postgres, tmp_path):
    """The tests of the releases check that `creation` is what 0.5.0 has printed."""
    url = postgres.create_database()
    sql(url, ";".join(POSTGRESQL.creation().values()))
    with relaying(kafka, tmp_path, url), psycopg.connect(url) as writer:
        numbers.send(1, key="a", using=writer)
        writer.commit()
        kafka.records("numbers", 1, timeout=WAIT_S)
        assert "run `chronik outbox create`" in outbox("status", url)
        sql(url, "create user stranger")
        assert "as their owner" in outbox("create", url.replace("postgres@", "stranger@"))
        numbers.send(2, key="a", using=writer)
        assert "up to date" in outbox("create", url)
        writer.commit()
        kafka.records("numbers", 2, timeout=WAIT_S)
        assert "note:" not in outbox("status", url)
    assert values(numbers) == [1, 2] and "earlier release" in (tmp_path / "log").read_text()
    assert sql(url, "select count(*) from pg_class where 'vacuum_truncate=false' = any(reloptions)") == [(8,)]
