"""The rounds of relays that are cut short, paused and overtaken at chosen steps, and rows that are refused."""

import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import pytest
from confluent_kafka.admin import AdminClient, NewPartitions

import chronik
from chronik._kafka.client.administration import topics
from chronik._kafka.client.errors import ClientError
from chronik._topics.link import link_to
from chronik._topics.outbox import lease, rounds, status
from chronik._topics.outbox.database import open_database
from chronik._topics.outbox.lease import Lease, LeaseLostError
from chronik._topics.outbox.relay import CLUSTER
from chronik._topics.outbox.store import ROUND_BYTES, Store
from tests.integration.jobs.topics.outbox.support import Shop
from tests.integration.jobs.topics.support import Order, client_of, values
from tests.support.conditions import WAIT_S
from tests.support.wire import Wire

pytestmark = pytest.mark.slow
texts = chronik.Topic("texts", str)
LETTERS = list("abcdefgh")


class Killed(Exception):
    pass


class Stepper:
    """A relay that has just taken the lease, and whose rounds the test runs."""

    def __init__(self, stack, url):
        self.database = stack.enter_context(open_database(url))
        self.store = Store(self.database, Lease(self.database, "stepper"))
        self.store.lease.maybe_take(by_force=True)
        link = link_to(CLUSTER)
        self._client = stack.enter_context(link.client())
        self._relay = rounds.TopicRelay("texts", self.store, link.schemas)

    def round(self):
        return self._relay.run_round(self._client)

    def die(self, step):
        """Run a round until the function `step` of its module or store."""
        with pytest.MonkeyPatch.context() as patch, pytest.raises(Killed):
            patch.setattr(rounds if hasattr(rounds, step) else self.store, step, _die)
            self.round()


def _die(*_):
    raise Killed


@pytest.fixture
def stepper(kafka):
    kafka.create_topic("texts", 3)
    with ExitStack() as stack:
        yield lambda shop: Stepper(stack, shop.url)


@pytest.mark.chronik(nodes=3)
def test_a_round_leaves_a_hung_leader_before_its_timeout(kafka, tmp_path, stepper):
    shop = Shop(f"sqlite:///{tmp_path}/shop.db")
    relay = stepper(shop)
    relay._client.seconds = WAIT_S
    shop.send(texts, LETTERS, key=str)
    assert relay.round() == len(LETTERS)

    kafka.pause(leader_of=("texts", 0))
    shop.send(texts, LETTERS, key=str)
    with pytest.raises(ClientError, match="another broker has taken over"):
        relay.round()
    kafka.relay(shop.url)
    kafka.resume()
    assert sorted(values(texts)) == sorted(2 * LETTERS)


def configure(kafka, name, value):
    with client_of(kafka) as client:
        topics.change_settings(client, "topic", "texts", {name: str(value)})


@pytest.mark.parametrize("step", ["begin_round", "produce", "end_round"])
def test_a_successor_finishes_the_round(kafka, any_shop, stepper, step):
    any_shop.send(texts, LETTERS, key=str)
    stepper(any_shop).die(step)
    any_shop.send(texts, ["later"], key="a")
    stepper(any_shop).die("end_round")
    kafka.relay(any_shop.url)
    assert sorted(values(texts)) == [*LETTERS, "later"]
    assert any_shop.count() == 0 and any_shop.unfinished_plans() == []


def test_a_lost_answer_stores_no_copy(kafka, shop, stepper):
    shop.send(texts, LETTERS, key=str)
    with kafka.lose_answer("Produce", times=2) as fault:
        kafka.relay(shop.url)
        assert fault.hits == 2
    assert sorted(values(texts)) == LETTERS


@pytest.mark.parametrize("later", [[], ["z"]])
def test_a_relay_that_wakes_after_its_successor_changes_nothing(kafka, any_shop, stepper, monkeypatch, later):
    produce = rounds.produce

    def pause_first(*arguments):
        monkeypatch.setattr(rounds, "produce", produce)
        any_shop.send(texts, later, key="a")
        kafka.relay(any_shop.url)
        any_shop.send(texts, ["waits"])
        return produce(*arguments)

    any_shop.send(texts, LETTERS, key=str)
    monkeypatch.setattr(rounds, "produce", pause_first)
    with pytest.raises(LeaseLostError):
        stepper(any_shop).round()
    assert sorted(values(texts)) == LETTERS + later and any_shop.count() == 1


def test_a_relay_asks_for_its_lease_after_a_pause(shop, stepper, monkeypatch):
    first = stepper(shop)
    first.store.lease.check()
    stepper(shop)
    monkeypatch.setattr(lease, "wall_time", lambda: time.time() + 86_400)
    with pytest.raises(LeaseLostError):
        first.store.lease.check()


def test_a_late_commit_is_not_skipped(kafka, shop, stepper):
    with shop.transaction() as slow:
        texts.send("late", key="a", using=slow)
        shop.send(texts, ["early"], key="b")
        relay = stepper(shop)
        assert (relay.round(), relay.round()) == (1, 0)
    assert relay.round() == 1 and sorted(values(texts)) == ["early", "late"]


@pytest.mark.chronik(settings={"producer.id.expiration.ms": 1})
@pytest.mark.parametrize("step", ["produce", "end_round"])
def test_an_old_plan_is_looked_for_in_the_log(kafka, shop, stepper, monkeypatch, step):
    shop.send(texts, LETTERS, key=str)
    stepper(shop).die(step)
    shop.execute("update chronik_outbox_plan set made = made - 2 * 86400")
    texts.send_many(["other" * 100_000] * 12, key=str)
    if step == "end_round":
        monkeypatch.setattr(rounds, "produce", _die)
    kafka.relay(shop.url)
    assert sorted(one for one in values(texts) if len(one) == 1) == LETTERS


@pytest.mark.chronik(settings={"log.retention.check.interval.ms": 200, "producer.id.expiration.ms": 1})
def test_a_plan_whose_batch_was_thinned_away_is_repeated_with_a_warning(kafka, shop, caplog):
    """The delayed job holds the start of the log, and the broker has forgotten the producer. So only a gap shows that the batch was there."""
    jobs = chronik.Topic("texts", str)

    @jobs.handler(group="workers")
    def work(text):
        pass

    kafka.create_topic("texts", 1)
    kafka.run(work)
    jobs.send("next year", delay=365 * 86_400)
    shop.send(jobs, ["done"])
    with ExitStack() as stack:
        Stepper(stack, shop.url).die("end_round")
    kafka.run(work)
    with Wire(int(kafka.bootstrap_servers.rpartition(":")[2])) as wire:
        kafka.wait_for(lambda: not wire.producers("texts"), WAIT_S)
    configure(kafka, "retention.ms", 1000)
    kafka.wait_for(lambda: values(jobs) == ["next year"], WAIT_S)
    shop.execute("update chronik_outbox_plan set made = made - 2 * 86400")
    kafka.relay(shop.url)
    assert "1 rows from id 1 may be stored twice" in caplog.text and shop.count() == 0


def test_a_stored_batch_that_would_now_be_refused_is_not_sent_again(kafka, shop, stepper):
    sent = [letter * 1000 for letter in LETTERS]
    shop.send(texts, sent, key="a")
    stepper(shop).die("end_round")
    configure(kafka, "max.message.bytes", 3000)
    kafka.relay(shop.url)
    assert values(texts) == sent


def test_a_topic_that_is_created_again_gets_the_planned_rows(kafka, shop, stepper):
    shop.send(texts, LETTERS, key=str)
    relay = stepper(shop)
    relay.die("produce")
    kafka.delete_topic("texts")
    with suppress(ClientError):  # it has the old topic's id in its cache
        relay.round()
    kafka.relay(shop.url)
    assert sorted(values(texts)) == LETTERS


def test_a_restored_database_loses_no_new_row(kafka, shop, stepper):
    relay = stepper(shop)
    shop.send(texts, ["first"], key="a")
    relay.die("end_round")
    shop.execute("create table saved_rows as table chronik_outbox; create table saved_plan as table chronik_outbox_plan")
    relay.round()
    shop.send(texts, ["second"], key="a")
    relay.round()
    shop.execute("insert into chronik_outbox overriding system value table saved_rows")
    shop.execute("delete from chronik_outbox_plan; insert into chronik_outbox_plan table saved_plan")
    shop.send(texts, ["third"], key="a")
    kafka.relay(shop.url)
    assert values(texts) == ["first", "second", "third"]


def test_rows_that_are_deleted_from_a_plan_double_no_others(kafka, shop, stepper):
    shop.send(texts, LETTERS, key="a")
    stepper(shop).die("end_round")
    shop.execute("delete from chronik_outbox where id = 2")
    kafka.relay(shop.url)
    assert values(texts) == LETTERS


def test_a_refused_row_holds_back_only_its_key_until_it_is_sent_again(kafka, any_shop, stepper):
    configure(kafka, "max.message.bytes", 2000)
    large = "x" * 3000
    others = [f"{number:04}" for number in range(600)]
    any_shop.send(texts, others[:300], key=str)
    any_shop.send(texts, ["before", large, "after"], key="k" * 500)
    any_shop.send(texts, others[300:], key=str)
    any_shop.send(texts, ["same prefix"], key="k" * 501)
    with pytest.raises(AssertionError, match=r"row 302 of the outbox is set aside: .*max\.message\.bytes"):
        kafka.relay(any_shop.url)
    any_shop.send(texts, ["last"], key="k" * 500)
    kafka.relay(any_shop.url, check=False)
    assert sorted(values(texts)) == [*others, "before", "same prefix"]
    with open_database(any_shop.url) as database:
        assert status.read_status(database).set_aside == 3
        assert status.retry(database, []) == 1
        kafka.relay(any_shop.url, check=False)
        assert len(values(texts)) == 602
        configure(kafka, "max.message.bytes", 10_000)
        assert status.retry(database, [302]) == 1
    kafka.relay(any_shop.url)
    assert [one.value for one in texts.read() if one.key == "k" * 500] == ["before", large, "after", "last"]


def test_rows_of_other_languages_are_sent_or_set_aside_with_the_reason(kafka, any_shop):
    rows = [
        ("'texts', 'a', 'plain', null, null", None),
        ("""'texts', 'b', 'with headers', '{"source": "web", "none": null}', null""", None),
        ("""'texts', 'c', 'x', '{"count": 1}', null""", "only texts"),
        ("'texts', 'c', 'x', null, null", "held back"),
        ("'texts', null, 'x', '[1', null", "headers is not a JSON object"),
        ("""'texts', null, 'x', '{"\\ud800": "a"}', null""", "only texts"),
        ("'texts', null, 'x', null, 'nonsense'", "value_schema is not a JSON object"),
        ("'texts', null, 'no key', null, null", None),
        ("'no such name!', null, 'x', null, null", "ASCII letters"),
        ("'__consumer_offsets', null, 'x', null, null", "INVALID_TOPIC"),
    ]
    for row, _ in rows:
        any_shop.execute(f"insert into chronik_outbox (topic, key, value, headers, value_schema) values ({row})")
    kafka.relay(any_shop.url, check=False)
    assert values(texts) == ["plain", "with headers", "no key"]
    reasons = dict(any_shop.execute("select id, error from chronik_outbox"))
    for row_id, (_, reason) in enumerate(rows, 1):
        assert reason in reasons[row_id] if reason else row_id not in reasons


def test_a_schema_that_the_registry_refuses_is_set_aside(kafka, shop):
    @dataclass
    class Other:
        name: str

    shop.send(chronik.Topic("orders", Order, schema=True), [Order(1)])
    shop.send(chronik.Topic("orders", Other, schema=True), [Other("a"), Other("b")])
    with pytest.raises(AssertionError, match="the registry refuses the schema"):
        kafka.relay(shop.url)
    assert values(chronik.Topic("orders", Order)) == [Order(1)] and shop.count("error is not null") == 2


def test_a_round_reads_a_bounded_part_of_a_backlog(kafka, any_shop, stepper):
    any_shop.send(texts, ["x" * 400_000] * 5 + ["y"] * 6000)
    relay = stepper(any_shop)
    assert sum(row.size_bytes for row in relay.store.read("texts", rounds.ROWS_MAX).rows) <= ROUND_BYTES
    assert [relay.round() for _ in range(5)] == [2, 2, rounds.ROWS_MAX, 1001, 0]


def test_a_successor_with_old_metadata_finishes_the_batches_of_added_partitions(kafka, shop, stepper):
    cache = link_to(CLUSTER).client().cache
    shop.send(texts, ["first"], key="a")
    kafka.relay(shop.url)
    old = cache.topic("texts", time.monotonic())
    admin = AdminClient(kafka.confluent_config())
    admin.create_partitions([NewPartitions("texts", 12)])["texts"].result()
    cache.expire()
    shop.send(texts, LETTERS, key=str)
    relay = stepper(shop)
    kafka.wait_for(lambda: _dies_after_sending(relay))
    cache.set_topics([old], time.monotonic())
    kafka.relay(shop.url)
    assert sorted(values(texts)) == sorted([*LETTERS, "first"])


def _dies_after_sending(relay):
    with suppress(ClientError):  # the new partitions may lack leaders
        relay.die("end_round")
        return True


def test_a_late_row_gets_the_time_of_its_round(kafka, shop):
    shop.send(texts, ["late"])
    shop.execute("update chronik_outbox set created = created - interval '30 days'")
    kafka.relay(shop.url)
    assert values(texts, since="1h") == ["late"]


def test_an_old_plan_does_not_take_new_rows_with_its_ids(kafka, shop, stepper):
    shop.send(texts, ["old"], key="a")
    stepper(shop).die("end_round")
    shop.execute("truncate chronik_outbox restart identity")
    shop.send(texts, ["new"], key="a")
    kafka.relay(shop.url)
    assert values(texts) == ["old", "new"]


def test_many_invalid_rows_take_few_rounds(kafka, any_shop, stepper):
    configure(kafka, "cleanup.policy", "compact")
    any_shop.send(texts, ["no key"] * 1500)
    any_shop.send(texts, ["valid"], key="a")
    relay = stepper(any_shop)
    assert sum(relay.round() for _ in range(4)) == 1 and any_shop.count("error like '%key%'") == any_shop.count() == 1500


def test_a_row_that_is_set_aside_holds_back_only_later_ones_whatever_its_reason(kafka, shop, stepper):
    shop.send(texts, ["before", "refused", "after"], key="a")
    relay = stepper(shop)
    relay.store.begin_round("texts", None, 0, {2: "it quotes \0"}, [])
    assert relay.round() == 1 and values(texts) == ["before"] and shop.count("error is not null") == 2
