"""The table of handled ids stays small, and forgets nothing that can still come again. A deliberate replay has a command."""

import json
import signal
from datetime import timedelta

import pytest

import chronik
from chronik._kafka.client.administration import share_groups
from chronik._topics.link import link_to
from chronik._topics.outbox import handled, pruning
from chronik._topics.outbox.database import open_database
from chronik._topics.outbox.home import Home, record_home
from chronik._topics.outbox.relay import CLUSTER
from chronik.testing import Cluster
from tests.integration.jobs.topics.outbox.support import outbox, relaying
from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, client_of, started, wait_for_text
from tests.integration.jobs.topics.test_ids import resend_letters

pytestmark = pytest.mark.slow
DAY_S = 86_400
NOON_MS = 1_767_268_800_000
orders = chronik.Topic("orders", str)


def declare_billing(shop, **options):
    """Return the values that were new. The value "dead" becomes a letter after its first commit."""
    billed = []

    @orders.handler(group="billing", concurrency=1)
    def bill(value, record):
        with shop.transaction() as connection:
            if not record.is_new(using=connection, **options):
                return
        billed.append(value)
        if value == "dead":
            raise chronik.Reject("after the commit")

    return billed


def note(shop, record_id, group="billing", topic="orders"):
    with shop.transaction() as connection:
        return chronik.Record(None, topic=topic, group=group, id=record_id).is_new(using=connection)


def age(shop, days):
    shop.execute(f"update chronik_outbox_handled set seen = seen - {days * DAY_S}")


def kept(shop):
    return sorted(record_id for (record_id,) in shop.execute("select id from chronik_outbox_handled"))


def prune(kafka, shop, status=0):
    return outbox("prune", shop.url, cluster=kafka.celery_url(), status=status)


def test_an_id_is_kept_for_its_time_after_it_was_last_seen(kafka, any_shop):
    billed = declare_billing(any_shop, keep=timedelta(days=2))
    orders.send_many(["once", "twice"], id=str)
    kafka.run()
    age(any_shop, 1.5)
    orders.send("twice", id="twice")
    kafka.run()
    assert "deleted: 0" in prune(kafka, any_shop)
    age(any_shop, 1)
    assert "deleted: 1" in prune(kafka, any_shop)
    assert (kept(any_shop), billed) == (["twice"], ["once", "twice"])


@pytest.mark.parametrize("copies", ["true", "false"])
def test_open_letters_and_their_waiting_copies_keep_their_ids_at_any_age(kafka, any_shop, copies):
    billed = declare_billing(any_shop)
    kafka.run()
    kafka.configure_group("billing", {"errors.deadletterqueue.copy.record.enable": copies})
    orders.send_many(["done", "dead"])
    kafka.produce("orders", "dead")
    kafka.run(check=False)
    dead = sorted(record.id for record in orders.read() if record.value == "dead")
    age(any_shop, 400)
    prune(kafka, any_shop)
    assert kept(any_shop) == dead
    assert resend_letters(kafka, "billing") == 2
    age(any_shop, 400)
    prune(kafka, any_shop)
    kafka.run()
    assert sorted(billed) == ["dead", "dead", "done"]
    age(any_shop, 31)
    prune(kafka, any_shop)
    assert kept(any_shop) == []


@pytest.mark.parametrize("listings_before", [1, 2])
@pytest.mark.parametrize("is_dead", [False, True])
def test_values_that_die_or_are_resent_between_two_listings_keep_their_ids(kafka, shop, monkeypatch, is_dead, listings_before):
    @orders.handler(group="billing")
    def refuse(value):
        raise chronik.Reject("without a word to the database")

    def let_it_die():
        kafka.run(check=False)
        kafka.records("dlq.billing", 1, timeout=PATIENCE_S)
        kafka.wait_for(lambda: kafka.lag("billing") == 0, PATIENCE_S)

    def renew_and_change(table, source, ids):
        """A pass renews the ids of each listing."""
        renew(table, source, ids)
        listings.append(ids)
        if len(listings) == listings_before and is_dead:
            assert resend_letters(kafka, "billing") == 1
        elif len(listings) == listings_before:
            let_it_die()

    kafka.run()
    orders.send("moving", id="moving")
    if is_dead:
        let_it_die()
    assert note(shop, "moving") and note(shop, "finished")
    age(shop, 400)
    listings = []
    renew = handled.Handled.renew
    monkeypatch.setattr(handled.Handled, "renew", renew_and_change)
    assert not pruning.prune(shop.url, link_to(CLUSTER)).problems
    assert len(listings) >= listings_before
    assert kept(shop) == ["moving"]


def test_unfinished_values_keep_their_ids_and_hold_back_no_others(kafka, any_shop):
    """Their workers have committed, and died before they could acknowledge."""
    billed = declare_billing(any_shop)
    orders.send("next year", id="delayed", delay=365 * DAY_S)
    orders.send("done")
    kafka.run(check=False)
    orders.send_many(map(str, range(1200)), id=str)
    for record_id in ("delayed", "0", "1199"):
        assert note(any_shop, record_id)
    age(any_shop, 400)
    prune(kafka, any_shop)
    assert billed[-1] == "done"
    assert kept(any_shop) == ["0", "1199", "delayed"]


def test_a_table_of_many_portions_is_pruned_whole(kafka, shop):
    declare_billing(shop)
    orders.send("fresh", id="fresh")
    kafka.run()
    count = 2 * handled.PORTION_ROWS + 1
    shop.execute(
        f"""insert into chronik_outbox_handled (group_name, topic, id, sent, keep, seen)
        select 'billing', 'orders', md5(number::text), 0, 3600, 0 from generate_series(1, {count}) as number"""
    )
    assert f"deleted: {count}" in prune(kafka, shop)
    assert kept(shop) == ["fresh"]


def test_ids_stay_if_the_cluster_does_not_know_their_group(kafka, any_shop):
    declare_billing(any_shop)
    orders.send("done")
    kafka.run()
    note(any_shop, "of a deleted group", group="audit")
    note(any_shop, "of another topic", topic="refunds")
    age(any_shop, 400)
    output = prune(kafka, any_shop, status=1)
    assert "group audit in topic orders stay" in output and "group billing in topic refunds stay" in output
    assert kept(any_shop) == ["of a deleted group", "of another topic"]


def test_ids_stay_while_all_nodes_are_away_or_the_database_hangs(kafka, postgres, shop):
    declare_billing(shop)
    orders.send("old", id="old")
    kafka.run()
    age(shop, 400)
    kafka.kill()
    prune(kafka, shop, status=1)
    kafka.restart()
    postgres.send_signal(signal.SIGSTOP)
    try:
        assert "the database" in prune(kafka, shop, status=1)
    finally:
        postgres.send_signal(signal.SIGCONT)
    assert kept(shop) == ["old"]
    assert "deleted: 1" in prune(kafka, shop)


def test_an_id_stays_while_a_repeat_that_may_roll_back_has_locked_it(kafka, shop):
    declare_billing(shop)
    kafka.run()
    orders.send("running", id="running")
    note(shop, "running")
    age(shop, 400)
    with shop.transaction() as connection:
        assert not chronik.Record(None, topic="orders", group="billing", id="running").is_new(using=connection)
        assert "lock timeout" in prune(kafka, shop, status=1)
        connection.rollback()
    assert kept(shop) == ["running"]


def test_ids_stay_until_the_relay_may_read_jobs_and_letters(shop):
    with Cluster(users={"shop": "secret", "relay": "secret"}, acls=True) as kafka:
        kafka.allow("shop", "all", topic="*", group="*", cluster=True)
        declare_billing(shop)
        orders.send_many(["done", "dead"], id=str)
        kafka.run(check=False)
        age(shop, 400)
        for operation, resource in [("describe", {"group": "billing"}), ("read", {"topic": "orders"}), ("read", {"topic": "dlq.billing"})]:
            assert "stay" in outbox("prune", shop.url, cluster=kafka.celery_url("relay"), status=1)
            assert kept(shop) == ["dead", "done"]
            kafka.allow("relay", operation, **resource)
        outbox("prune", shop.url, cluster=kafka.celery_url("relay"))
    assert kept(shop) == ["dead"]


def test_another_cluster_with_the_same_group_decides_nothing(kafka, any_shop):
    declare_billing(any_shop)
    orders.send("done", id="done")
    kafka.run()
    age(any_shop, 400)
    with open_database(any_shop.url) as database:
        record_home(database, Home("production", [("node1", 9092)]))
    assert "belongs to the cluster production" in prune(kafka, any_shop, status=1)
    assert kept(any_shop) == ["done"]


def test_the_relay_prunes_by_itself(kafka, any_shop, tmp_path):
    declare_billing(any_shop)
    orders.send("old")
    kafka.run()
    age(any_shop, 31)
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "outbox", any_shop.url):
        wait_for_text(kafka, tmp_path / "log", "deleted 1 handled ids")
    assert kept(any_shop) == []


def reported_problem(shop):
    return shop.execute("select max(problem) from chronik_outbox_relay")[0][0]


def test_the_status_warns_until_the_ids_of_a_deleted_group_are_forgotten(kafka, any_shop, tmp_path):
    note(any_shop, "a", group="audit")
    with relaying(kafka, tmp_path, any_shop.url):
        kafka.wait_for(lambda: reported_problem(any_shop), PATIENCE_S)
        shown = any_shop.command("status", status=1)
        assert "cannot prune" in shown and "`chronik outbox forget --group audit --topic orders --all`" in shown
        any_shop.command("forget", "--group", "audit", "--topic", "orders", "--all")
        kafka.wait_for(lambda: not reported_problem(any_shop), PATIENCE_S)
        assert any_shop.command("status").startswith("OK")
    assert (tmp_path / "log").read_text().count("group audit in topic orders stay") == 1


def test_the_status_warns_until_the_relay_has_its_rights_on_the_table(kafka, shop, tmp_path):
    declare_billing(shop)
    orders.send("old")
    kafka.run()
    age(shop, 31)
    shop.execute("create user pruner; grant all on chronik_outbox, chronik_outbox_plan, chronik_outbox_relay to pruner")
    with relaying(kafka, tmp_path, shop.url.replace("postgres@", "pruner@")):
        kafka.wait_for(lambda: reported_problem(shop), PATIENCE_S)
        found = json.loads(shop.command("status", "--json", status=1))
        assert found["problem"] is None and "permission denied" in found["pruning_problem"]
        shop.execute("grant select, update, delete on chronik_outbox_handled to pruner")
        kafka.wait_for(lambda: not reported_problem(shop), PATIENCE_S)
    assert kept(shop) == []


def test_a_relay_works_without_the_table(kafka, any_shop, tmp_path):
    any_shop.execute("drop table chronik_outbox_handled")
    any_shop.send(orders, ["first"])
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "outbox", any_shop.url):
        kafka.records("orders", 1, timeout=PATIENCE_S)
    assert "deleted: 0" in prune(kafka, any_shop)
    assert "handled ids" not in (tmp_path / "log").read_text()


def test_a_replay_has_effects_only_for_what_is_forgotten(kafka, any_shop):
    def replay():
        billed.clear()
        with client_of(kafka) as client:
            share_groups.reset(client, "billing", {("orders", 0): 0})
        kafka.run()
        return billed

    def forget(*words, status=0):
        return any_shop.command("forget", "--group", "billing", *words, status=status)

    billed = declare_billing(any_shop)
    kafka.produce("orders", "early", timestamp=NOON_MS - 1)
    kafka.produce("orders", "late", timestamp=NOON_MS, headers={"chronik.id": "o'clock"})
    kafka.run()
    note(any_shop, "o'clock", group="audit")
    assert "would be forgotten: 2" in forget("--all", "--dry-run")
    assert "nothing is forgotten" in forget("--all", "--topic", "refunds", status=1)
    assert replay() == []
    assert "are forgotten: 1" in forget("--since", "2026-01-01T12:00Z")
    assert replay() == ["late"]
    forget("--id", "o'clock", "--id", "unknown")
    assert replay() == ["late"]
    forget("--topic", "orders", "--all")
    assert replay() == ["early", "late"]
    assert not note(any_shop, "o'clock", group="audit")


@pytest.mark.parametrize(("words", "text"), [("--all", "--group"), ("--group billing", "--all"), ("--group billing --since noon", "is not a time")])
def test_forget_needs_a_group_and_a_choice(words, text):
    assert text in outbox("forget", *words.split(), "sqlite:///unused.db", status=2)
