"""Real standbys and subscribers of the outbox's database."""

import signal
import subprocess

import pytest

import chronik
from tests.integration.jobs.topics.outbox.support import Shop, outbox, relaying, server, sql
from tests.integration.jobs.topics.support import values, wait_for_text
from tests.support.conditions import WAIT_S

pytestmark = pytest.mark.slow
numbers = chronik.Topic("numbers", int)


def wait_for_replay(kafka, primary, standby):
    ((position,),) = sql(primary.url(), "select pg_current_wal_lsn()")
    kafka.wait_for(lambda: sql(standby.url(), f"select pg_last_wal_replay_lsn() >= '{position}'")[0][0], WAIT_S)


def test_relays_leave_a_hung_primary_for_its_promoted_standby(kafka, tmp_path):
    """The primary hangs in the middle of a round, whose batch the cluster has."""
    with server() as primary, server(primary=primary) as standby:
        shop = Shop(primary.url())
        sql(shop.url, "alter system set synchronous_standby_names = '*'")
        sql(shop.url, "select pg_reload_conf()")
        kafka.wait_for(lambda: sql(shop.url, "select sync_state from pg_stat_replication") == [("sync",)], WAIT_S)
        wait_for_replay(kafka, primary, standby)
        assert "read-only" in outbox(standby.url(), cluster=kafka.celery_url(), status=1)
        both = f"postgresql://postgres@127.0.0.1:{primary.port},127.0.0.1:{standby.port}/postgres?target_session_attrs=read-write&connect_timeout=2"
        with relaying(kafka, tmp_path, both), relaying(kafka, tmp_path, both, log="stopped") as stopped:
            wait_for_text(kafka, tmp_path / "log", "Outbox: ")
            wait_for_text(kafka, tmp_path / "stopped", "Outbox: ")
            with kafka.lose_answer("Produce", times=1000):
                shop.send(numbers, range(10), key="a")
                kafka.records("numbers", 10, timeout=WAIT_S)
                primary.send_signal(signal.SIGSTOP)
            stopped.terminate()
            assert sql(standby.url(), "select pg_promote()") == [(True,)]
            promoted = Shop(standby.url())
            assert promoted.unfinished_plans() == ["numbers"]
            promoted.send(numbers, range(10, 20), key="a")
            kafka.wait_for(lambda: promoted.count() == 0, WAIT_S)
            assert stopped.wait(WAIT_S) == 0
    assert values(numbers) == list(range(20)) and "has not answered" in (tmp_path / "log").read_text()


def test_a_vacuum_of_the_empty_outbox_ends_no_dump_on_the_standby(kafka):
    with server("autovacuum=off") as primary:
        shop = Shop(primary.url())
        shop.execute("create table orders as select number, repeat('x', 300) from generate_series(1, 10000) as number")
        shop.send(numbers, range(2000))
        shop.execute("insert into chronik_outbox (topic, value) select 'large', string_agg(md5(n::text), '')::bytea from generate_series(1, 9999) n")
        kafka.relay(shop.url)
        sql(shop.url, "vacuum (truncate false)")  # the standby need not hold the removal of rows back
        with server("max_standby_streaming_delay=0", primary=primary) as standby:
            with subprocess.Popen([standby.program("pg_dump"), standby.url()], stdout=subprocess.PIPE) as dump:
                dump.stdout.read(100_000)  # it waits until the rest is read
                sql(shop.url, "vacuum chronik_outbox, chronik_outbox_plan, chronik_outbox_relay")
                shop.execute("create table later ()")
                wait_for_replay(kafka, primary, standby)
                rest = dump.stdout.read()
            assert dump.returncode == 0 and b"dump complete" in rest
            assert sql(standby.url(), "select sum(confl_lock) from pg_stat_database_conflicts") == [(0,)]


def test_a_logical_replica_is_refused_and_keeps_the_order_after_the_move(kafka, tmp_path):
    """Logical replication copies no sequence, so the new rows get lower ids than those that came along."""
    with server("wal_level=logical") as postgres:
        old = Shop(postgres.create_database())
        new = Shop(postgres.create_database())
        old.execute("select setval(pg_get_serial_sequence('chronik_outbox', 'id'), 5000)")
        old.execute("create publication everything for all tables")
        sql(old.url, "select pg_create_logical_replication_slot('move', 'pgoutput')")
        sql(new.url, f"create subscription move connection '{old.url}' publication everything with (create_slot = false, copy_data = false)")
        old.send(numbers, range(10), key="a")
        kafka.relay(old.url)
        old.send(numbers, range(10, 20), key="a")
        kafka.wait_for(lambda: new.count("id > 5010") == new.count() == 10, WAIT_S)
        assert "logical replica" in outbox(new.url, cluster=kafka.celery_url(), status=1)
        assert "logical replica" in new.command("retry", status=1)
        sql(new.url, "alter subscription move disable")
        new.send(numbers, range(20, 30), key="a")
        with relaying(kafka, tmp_path, new.url):
            kafka.wait_for(lambda: new.count() == 0, WAIT_S)
    assert values(numbers) == list(range(30)) and "as after a move without setval" in (tmp_path / "log").read_text()
