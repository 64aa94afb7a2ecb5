"""`chronik outbox`, as a process."""

import json
import signal
import urllib.request

import httpx
import psycopg
import pytest

import chronik
from chronik._topics.outbox import relay
from tests.integration.jobs.topics.outbox.support import Shop, outbox, relaying
from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, started, values, wait_for_text
from tools.harness.ports import free_ports

pytestmark = [pytest.mark.area("commands"), pytest.mark.slow]
texts = chronik.Topic("texts", str)


def metrics(port):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
        lines = [line.split() for line in response.read().decode().splitlines() if not line.startswith("#")]
    return {name.removeprefix("chronik_outbox_"): float(value) for name, value in lines}


def health(port):
    try:
        response = httpx.get(f"http://127.0.0.1:{port}/health", timeout=PATIENCE_S)
    except httpx.ConnectError:
        return ""
    return f"{response.status_code} {response.text.strip()}"


def test_the_port_of_the_handlers_has_the_health_and_the_metrics_of_the_relay(kafka, shop, tmp_path):
    port, metrics_port = free_ports(2)
    (tmp_path / "app.py").write_text("import chronik\n\n@chronik.Topic('other', str).handler(group='g')\ndef work(value): pass\n")
    options = ["--outbox", shop.url, "--port", str(port), "--metrics", str(metrics_port)]
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "app", *options):
        kafka.wait_for(lambda: health(port) == "200 ok", PATIENCE_S)
        found = metrics(port)
        assert found['chronik_handler_up{handler="app.work",topic="other",group="g"}'] == 1
        assert metrics(metrics_port) == {name: value for name, value in found.items() if not name.startswith(("chronik_handler_", "chronik_run_"))}
        assert found["relay_up"] == 1 and "chronik_outbox_relay_up 1.0" in httpx.get(f"http://127.0.0.1:{metrics_port}/").text

        with kafka.fail("Produce", "NOT_ENOUGH_REPLICAS"):
            shop.send(texts, ["first"])
            kafka.wait_for(lambda: health(port).startswith("503 the relay fails: "), PATIENCE_S)
            assert metrics(port)["relay_problem"] == metrics(port)["waiting_rows"] == 1
            assert httpx.get(f"http://127.0.0.1:{port}/health/live").status_code == 200
        kafka.wait_for(lambda: health(port) == "200 ok" and shop.count() == 0, PATIENCE_S)

        shop.execute("create function refuse() returns trigger language plpgsql as $$ begin raise 'no deletions'; end $$")
        shop.execute("create trigger refuse before delete on chronik_outbox for each row execute function refuse()")
        shop.send(texts, ["second"])
        kafka.wait_for(lambda: "no deletions" in health(port), PATIENCE_S)

        def terms():
            assert health(port).startswith("503"), "taking the lease again is no recovery"
            return (tmp_path / "log").read_text().count("relaying to")

        wanted = terms() + 2
        kafka.wait_for(lambda: terms() >= wanted, PATIENCE_S)
        shop.execute("drop trigger refuse on chronik_outbox")
        kafka.wait_for(lambda: health(port) == "200 ok" and shop.count() == 0, PATIENCE_S)
    assert values(texts) == ["first", "second"]


def test_a_relay_that_stands_by_is_healthy_while_it_can_use_its_database(kafka, shop, tmp_path):
    (port,) = free_ports(1)
    with relaying(kafka, tmp_path, shop.url, log="first"):
        wait_for_text(kafka, tmp_path / "first", "relaying to")
        with relaying(kafka, tmp_path, shop.url, "--port", str(port)):
            kafka.wait_for(lambda: health(port) == "200 ok", PATIENCE_S)
            shop.execute("alter table chronik_outbox_relay rename to away")
            kafka.wait_for(lambda: health(port).startswith("503 the relay fails: "), PATIENCE_S)
            assert metrics(port) == {"database_up": 0}
            shop.execute("alter table away rename to chronik_outbox_relay")
            kafka.wait_for(lambda: health(port) == "200 ok", PATIENCE_S)


def test_status_metrics_retry_and_discard(kafka, any_shop, tmp_path):
    assert "CRITICAL: 0 waiting, 0 set aside; no relay is running" in any_shop.command("status", status=2)
    port = free_ports(1)[0]
    with relaying(kafka, tmp_path, any_shop.url, "--metrics", str(port)) as process:
        any_shop.send(texts, ["first"], key="a")
        kafka.wait_for(lambda: any_shop.count() == 0, PATIENCE_S)
        assert any_shop.command("status").startswith("OK")
        any_shop.send(texts, ["x" * 2_000_000, "second"], key="a")
        any_shop.execute("insert into chronik_outbox (topic) values ('\x1b[2J')")
        kafka.wait_for(lambda: any_shop.count("error is not null") == 3, PATIENCE_S)
        shown = any_shop.command("status", status=1)
        assert "row 2 of topic texts: " in shown and "max.message.bytes" in shown and "\x1b" not in shown + (tmp_path / "log").read_text()
        zeros = dict.fromkeys(("waiting_rows", "oldest_row_age_seconds", "unserved_rows", "relay_problem", "pruning_problem"), 0)
        assert metrics(port) == {"database_up": 1, "relay_up": 1, "set_aside_rows": 3, **zeros}
        assert "nothing was changed" in any_shop.command("discard", "--row", "2", "--row", "99", status=1)
        assert "Rows released for another attempt: 2" in any_shop.command("retry")
        kafka.wait_for(lambda: any_shop.count("error is not null") == 3, PATIENCE_S)
        assert "deleted: 2" in any_shop.command("discard", "--all")
        kafka.wait_for(lambda: any_shop.count() == 0, PATIENCE_S)
        assert values(texts) == ["first", "second"]
        with kafka.fail("Produce", "NOT_ENOUGH_REPLICAS"):
            any_shop.send(texts, ["third"])
            found = json.loads(any_shop.command("status", "--json", "--max-age", "0", status=2))
            assert found["waiting"] == metrics(port)["waiting_rows"] == 1 and found["oldest_seconds"] > 0
        process.terminate()
        assert process.wait(PATIENCE_S) == 0
    assert "no relay is running" in any_shop.command("status", status=2)


@pytest.mark.chronik(users={"admin": "secret", "relay": "secret"}, acls=True)
def test_a_topic_without_the_right_waits_and_stops_no_other(kafka, postgres, shop, tmp_path):
    shop.execute("create user relay; create user writer; grant insert on chronik_outbox to writer")
    shop.execute("grant select, insert, update, delete on chronik_outbox, chronik_outbox_plan, chronik_outbox_relay, chronik_outbox_handled to relay")
    kafka.allow("relay", "WRITE", "CREATE", topic="texts")
    with psycopg.connect(shop.url.replace("postgres@", "writer@")) as connection:
        chronik.Topic("secret", str).send_many(["hidden"] * 6000, using=connection)
        texts.send("open", using=connection)
    wrong = kafka.celery_url("relay").replace("secret", "wrong")
    assert "SASL_AUTHENTICATION_FAILED" in outbox(shop.url, cluster=wrong, status=1)
    shop.execute("grant select, insert, update on chronik_outbox, chronik_outbox_plan, chronik_outbox_relay to writer")
    assert "permission denied" in outbox(shop.url.replace("postgres@", "writer@"), cluster=kafka.celery_url("relay"), status=1)
    assert "read-only" in outbox(f"{shop.url}?options=-cdefault_transaction_read_only%3Don", cluster=kafka.celery_url("relay"), status=1)
    with relaying(kafka, tmp_path, shop.url.replace("postgres@", "relay@"), cluster=kafka.celery_url("relay")):
        kafka.wait_for(lambda: shop.count() == 6000 and shop.execute("select problem from chronik_outbox_relay")[0][0], PATIENCE_S)
        assert "TOPIC_AUTHORIZATION_FAILED" in shop.command("status", "--max-age", "1000", status=1)
        kafka.allow("relay", "WRITE", "CREATE", topic="secret")
        kafka.wait_for(lambda: shop.count() == 0, PATIENCE_S)
    assert len(kafka.records("secret")) == 6000 and len(kafka.records("texts")) == 1


def test_a_relay_that_cannot_reach_the_cluster_gives_way(kafka, shop, tmp_path):
    shop.send(texts, ["a"])
    with relaying(kafka, tmp_path, shop.url, cluster=f"127.0.0.1:{free_ports(1)[0]}", log="cut"):
        wait_for_text(kafka, tmp_path / "cut", "relaying to")
        with relaying(kafka, tmp_path, shop.url):
            kafka.wait_for(lambda: shop.count() == 0, PATIENCE_S + relay.OFFER_S)
            wait_for_text(kafka, tmp_path / "cut", "standing by")
    assert values(texts) == ["a"] and "no broker can be reached" in (tmp_path / "cut").read_text()


def test_it_runs_beside_handlers(kafka, tmp_path):
    shop = Shop(f"sqlite:///{tmp_path}/shop.db")
    (tmp_path / "app.py").write_text("import chronik\n@chronik.Topic('texts', str).handler(group='a')\ndef show(text): print(f'got {text}')\n")
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "app", "--reload", "--outbox", "sqlite:///shop.db") as process:
        try:
            shop.send(texts, ["hello"])
            wait_for_text(kafka, tmp_path / "log", "got hello")
        finally:
            process.send_signal(signal.SIGINT)
            assert process.wait(PATIENCE_S) == 0


def test_wrong_databases_are_named_without_their_password(kafka, postgres, tmp_path):
    empty = postgres.create_database()
    cases = {
        "mysql://root:hunter2@localhost/shop": "this database is mysql",
        "postgresql://shop:hunter2%zz@127.0.0.1/shop": "percent signs",
        "postgresql://shop:a@hunter2@127.0.0.1/shop": "percent signs",
        "postgresql://shop:hunter2/a@127.0.0.1/shop": "percent signs",
        "postgresql://shop:hunter2@127.0.0.1/shop?ssl_mode=on": "ssl_mode",
        postgres.url("missing", "postgres:hunter2"): 'database "missing" does not exist',
        empty: "chronik outbox create",
        f"sqlite:///{tmp_path}/none.db": "there is no file",
    }
    for url, text in cases.items():
        printed = outbox(url, cluster=kafka.celery_url(), status=1)
        assert text in printed and "hunter2" not in printed
    assert outbox("status", empty, status=3).startswith("UNKNOWN")
    assert "5m" in outbox("status", "--max-age", "5m", status=3)
    assert "CHRONIK_OUTBOX_URL" in outbox(status=2)


def test_the_printed_sql_and_create_make_the_same_tables(kafka, postgres):
    printed, created = postgres.create_database(), postgres.create_database()
    with psycopg.connect(printed) as connection:
        connection.execute(outbox("sql"))
    outbox("create", created.replace("postgresql", "postgresql+asyncpg"))
    for url in (printed, created):
        with psycopg.connect(url) as connection:
            texts.send("a", using=connection)
        kafka.relay(url)
    assert values(texts) == ["a", "a"]


def test_errors_of_the_database_and_other_schemas_show_in_the_status(kafka, shop, tmp_path):
    shop.execute("create schema other; create table other.chronik_outbox ()")
    shop.execute("alter table chronik_outbox_plan add constraint never check (false)")
    shop.send(texts, ["a"])
    with relaying(kafka, tmp_path, shop.url):
        kafka.wait_for(lambda: shop.execute("select 1 from chronik_outbox_relay where is_offered and problem like '%never%'"), PATIENCE_S)
        shop.execute("alter table chronik_outbox_plan drop constraint never")
        kafka.wait_for(lambda: shop.count() == 0, PATIENCE_S)
        assert "schema other has another outbox" in shop.command("status")


def test_retry_gives_up_behind_an_open_transaction(shop):
    shop.execute("insert into chronik_outbox (topic, error) values ('texts', 'refused')")
    with shop.transaction() as mending:
        mending.execute("update chronik_outbox set value = 'mended'")
        assert "lock timeout" in shop.command("retry", status=1)
