"""Each value ends done or dead, as its handler decides."""

import asyncio
import functools
import threading
import time
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest
from confluent_kafka import Producer
from freezegun import freeze_time

import chronik
from chronik._jobs.client.resending import resend
from chronik._kafka.client.administration import groups
from tests.integration.jobs.topics.support import PATIENCE_S, Order, client_of, reasons, settings, values

orders = chronik.Topic("orders", Order)


@pytest.mark.smoke
def test_each_group_gets_the_values_that_were_sent_before_it_began(kafka):
    seen = []
    orders.send(Order(1), key="ada", headers={"source": "web"})

    @orders.handler(group="billing")
    async def bill(order):
        seen.append(order)

    @orders.handler(group="mail")
    def mail(order, record):
        assert threading.current_thread() is not threading.main_thread()
        seen.append((order, record.key, record.headers, record.topic, record.offset, record.attempt))

    assert kafka.run(bill) == kafka.run(mail) == kafka.run() == []
    assert seen == [Order(1), (Order(1), "ada", {"source": "web"}, "orders", 0, 1)]
    group = settings(kafka, "group", "billing")
    assert (group["share.retention.hold.enable"], group["share.isolation.level"]) == ("true", "read_committed")


@pytest.mark.smoke
def test_the_last_exception_is_in_the_dead_letter(kafka):
    attempts = []

    @orders.handler(group="billing", attempts=3, backoff=3600)
    def bill(order, record):
        attempts.append(record.attempt)
        raise KeyError(f"no price in attempt {record.attempt}")

    orders.send(Order(1), key="ada")
    with pytest.raises(KeyError, match="attempt 3"):
        kafka.run(bill)
    assert attempts == [1, 2, 3]
    (reason,) = reasons(kafka, "billing", 1)
    assert reason.startswith("KeyError: 'no price in attempt 3'\n") and "in bill" in reason and "worker.py" not in reason
    assert [(one.key, one.value) for one in chronik.Topic("dlq.billing", Order).read()] == [("ada", Order(1))]


@pytest.mark.parametrize(("attempts", "expected"), [(1, [True]), (3, [False, False, True]), (None, [False] * 4)])
def test_a_record_says_whether_a_failure_makes_a_dead_letter(kafka, attempts, expected):
    seen = []

    @orders.handler(group="billing", attempts=attempts)
    def bill(order, record):
        seen.append(record.is_last_attempt)
        if record.attempt < 4:
            raise KeyError("no price")

    orders.send(Order(1))
    kafka.run(bill, check=False)
    assert seen == expected
    assert [one.is_last_attempt for one in orders.read()] == [False]


@pytest.mark.parametrize("error", [SystemExit(3), asyncio.CancelledError(), StopIteration(), GeneratorExit()], ids=repr)
@pytest.mark.parametrize("is_async", [False, True])
def test_no_exception_of_a_handler_stops_the_others(kafka, error, is_async):
    done = []

    def work(order):
        if order.number == 0:
            raise error
        done.append(order.number)

    async def awork(order):
        work(order)

    handler = orders.handler(group="billing", attempts=1, concurrency=1)(awork if is_async else work)
    orders.send_many([Order(0), Order(1)])
    assert len(kafka.run(handler, check=False)) == 1
    assert done == [1] and len(reasons(kafka, "billing", 1)) == 1


def test_retry_is_not_limited_by_attempts_and_reject_ends_at_once(kafka):
    calls = Counter()

    @orders.handler(group="billing", attempts=2)
    def bill(order):
        calls[order.number] += 1
        if order.number == 0:
            raise chronik.Reject("unknown customer")
        if calls[1] <= 6:
            raise chronik.Retry(after=timedelta(days=1))

    orders.send_many([Order(0), Order(1)])
    assert [len(kafka.run(bill, check=False)) for _ in range(7)] == [2, 1, 1, 1, 1, 1, 0]
    assert calls == {0: 1, 1: 7}
    assert [reason.partition("\n")[0] for reason in reasons(kafka, "billing", 1)] == ["chronik.Reject: unknown customer"]


def test_a_record_that_does_not_fit_is_a_dead_letter_with_the_reason(kafka):
    seen = []
    handler = orders.handler(group="billing")(seen.append)
    kafka.produce("orders", '{"number": "one"}', "text", None, b"\0\0\0\0\x63avro", '{"number": 2, "new": true}')
    assert {type(one) for one in kafka.run(handler, check=False)} == {chronik.InvalidValueError}
    assert seen == [Order(2)]
    found = sorted(reasons(kafka, "billing", 4))
    assert found[0] == "the record at offset 0 of orders-0 is not a valid Order: Expected `int`, got `str` - at `$.number`"
    assert "the registry has no schema 99" in found[3]


def test_a_dead_letter_that_is_sent_again_reaches_only_its_group(kafka):
    calls = Counter()
    copies = chronik.Topic("copies", Order)

    @orders.handler(group="billing")
    def bill(order, record):
        calls["billing"] += 1
        if calls["billing"] == 1:
            raise chronik.Reject("not yet")
        copies.send(order, headers=record.headers)

    orders.handler(group="mail")(lambda order: calls.update(["mail"]))
    copies.handler(group="archive")(lambda order: calls.update(["archive"]))
    orders.send(Order(0))
    kafka.run(check=False)
    with client_of(kafka) as client:
        assert resend(client, "billing", "dlq.billing", dry_run=False).count == 1
    kafka.run()
    assert calls == {"billing": 2, "mail": 1, "archive": 1}


def test_a_value_waits_while_its_dead_letter_cannot_be_stored(kafka):
    kafka.create_topic("dlq.billing")  # without the consent that the broker needs

    @orders.handler(group="billing")
    def bill(order):
        raise chronik.Reject("no")

    orders.send(Order(0))
    with pytest.raises(AssertionError, match="values of orders left: 1"):
        kafka.run(bill, timeout=4)


async def test_delays_and_backoffs_are_kept(kafka):
    times = {0: [], 1: [], 2: []}

    @orders.handler(group="billing", backoff=0.4)
    async def bill(order, record):
        times[order.number].append(time.time())
        if order.number == 0 and record.attempt < 3:
            raise OSError

    async with chronik.running(bill):
        sent_s = time.time()
        await orders.asend(Order(0))
        await orders.asend(Order(1), delay=1)
        await orders.asend(Order(2), at=datetime.now(UTC) + timedelta(hours=1))
        await kafka.async_wait_for(lambda: len(times[0]) == 3 and times[1], PATIENCE_S)
    first, second, third = times[0]
    assert second - first > 0.39 and third - second > 0.79 and times[1][0] - sent_s > 0.99
    assert await kafka.async_run(bill) == [] and not times[2]


@pytest.mark.parametrize("is_async", [False, True])
def test_as_many_run_at_once_as_concurrency_says(kafka, is_async):
    running, peaks = set(), []
    threads, tasks = threading.Barrier(20, timeout=PATIENCE_S), asyncio.Barrier(20)

    def work(order):
        running.add(order.number)
        peaks.append(len(running))
        threads.wait()
        running.discard(order.number)

    async def awork(order):
        running.add(order.number)
        peaks.append(len(running))
        await tasks.wait()
        running.discard(order.number)

    orders.send_many(map(Order, range(200)))
    kafka.run(orders.handler(group="billing", concurrency=20)(awork if is_async else work))
    assert max(peaks) == 20 and len(peaks) == 200


def test_values_that_have_failed_often_still_run_at_once(kafka):
    together = asyncio.Barrier(5)

    @orders.handler(group="billing")
    async def bill(order, record):
        if record.attempt < 8:
            raise OSError
        await together.wait()

    orders.send_many(map(Order, range(5)))
    assert len(kafka.run(bill)) == 35


def test_a_retry_keeps_its_place_among_the_values_of_its_key(kafka):
    calls = []

    @orders.handler(group="billing", ordered=True, concurrency=50)
    async def bill(order, record):
        calls.append(order.number)
        await asyncio.sleep(0.002)
        if calls.count(order.number) <= 2 and order.number % 4 == 0:
            raise chronik.Retry(after=5) if order.number % 8 else OSError

    orders.send_many(map(Order, range(30)), key=lambda order: order.number % 3)
    while kafka.run(bill):
        pass
    for key in range(3):
        own = [number for number in calls if number % 3 == key]
        assert own == sorted(own) and set(own) == set(range(key, 30, 3))


def test_run_follows_values_from_one_handler_to_the_next(kafka):
    invoices, mailed = chronik.Topic("invoices", int), []
    invoices.handler(group="mail")(mailed.append)
    orders.handler(group="billing")(lambda order: invoices.send(order.number))
    orders.send_many(map(Order, range(20)))
    kafka.run()
    assert sorted(mailed) == sorted(values(invoices)) == list(range(20))


def test_frozen_time_is_that_of_handlers_and_stops_nothing(kafka):
    seen = []
    handler = orders.handler(group="billing")(lambda order, record=None: seen.append((datetime.now().year, record.offset)))
    with freeze_time("2050-01-01"):
        orders.send(Order(0))
        orders.send(Order(1), delay=600)
        kafka.run(handler)
        assert len(values(orders, since="1h")) == 2
    assert seen == [(2050, 0)]


def test_aborted_records_are_not_handled(kafka):
    seen = []
    kafka.create_topic("orders")
    with Producer({**kafka.confluent_config(), "transactional.id": "shop"}) as producer:
        producer.init_transactions()
        for number, end in enumerate((producer.abort_transaction, producer.commit_transaction)):
            producer.begin_transaction()
            producer.produce("orders", b'{"number": %d}' % number)
            producer.flush()
            end()
    kafka.run(orders.handler(group="billing")(seen.append))
    assert seen == values(orders) == [Order(1)]


@pytest.mark.chronik(settings={"group.share.min.record.lock.duration.ms": 1000, "group.share.record.lock.duration.ms": 2000})
def test_a_lock_lasts_while_the_event_loop_is_blocked(kafka):
    attempts = []

    @orders.handler(group="billing")
    async def bill(order, record):
        attempts.append(record.attempt)
        time.sleep(5)

    orders.send(Order(0))
    kafka.run(bill)
    assert attempts == [1]


async def test_the_end_of_running_waits_for_what_has_begun_and_leaves_the_rest(kafka):
    begun, done = [], []

    @orders.handler(group="billing", concurrency=2)
    async def bill(order):
        begun.append(order.number)
        await asyncio.sleep(0.5)
        done.append(order.number)

    await orders.asend_many(map(Order, range(6)))
    async with chronik.running(bill):
        await kafka.async_wait_for(lambda: begun, PATIENCE_S)
    assert begun == done and len(done) < 6
    await kafka.async_run(bill)
    assert sorted(done) == list(range(6))


@pytest.mark.slow
async def test_handlers_begin_and_go_on_after_an_outage_and_report_it(kafka_cluster):
    seen = []
    handler = orders.handler(group="billing")(seen.append)
    orders.send(Order(0))
    for node in (1, 2, 3):
        kafka_cluster.kill(node)
    async with chronik.running(handler) as handlers:
        assert "no broker can be reached" in await kafka_cluster.async_wait_for(lambda: handlers.problem, PATIENCE_S)
        await asyncio.to_thread(kafka_cluster.restart)
        await kafka_cluster.async_wait_for(lambda: seen and handlers.problem is None, PATIENCE_S)
        await asyncio.to_thread(kafka_cluster.restart)
        await orders.asend(Order(1))
        await kafka_cluster.async_wait_for(lambda: Order(1) in seen, PATIENCE_S)


async def test_a_topic_gets_its_usual_retention_once_a_group_holds_it(kafka):
    async with chronik.running(orders.handler(group="billing")(lambda order: None)):
        await kafka.async_wait_for(lambda: settings(kafka, "topic", "orders")["retention.ms"] == str(7 * 86_400_000), PATIENCE_S)


def test_an_operators_settings_stay(kafka, caplog):
    kafka.configure_group("billing", {"share.auto.offset.reset": "latest", "share.key.order.enable": True})
    orders.send(Order(0))
    seen = []
    kafka.run(orders.handler(group="billing")(seen.append))
    assert seen == [] and settings(kafka, "group", "billing")["share.key.order.enable"] == "true"
    assert "share.key.order.enable=false" in caplog.text


@pytest.mark.parametrize(("attempts", "calls"), [(30, 30), (None, 40)])
def test_many_attempts_need_no_setting_of_the_brokers(kafka, attempts, calls):
    seen = []

    @orders.handler(group="billing", attempts=attempts)
    async def bill(order, record):
        seen.append(record.attempt)
        assert record.attempt == 40

    orders.send(Order(0))
    kafka.run(bill, check=False)
    assert seen == list(range(1, calls + 1))
    assert len(kafka.records("dlq.billing")) == (0 if attempts is None else 1)


@pytest.mark.chronik(users={"shop": "se/cr@t"}, acls=True, tls=True)
def test_the_rights_of_the_guide_suffice_and_a_missing_one_is_named(kafka):
    seen = []
    handler = orders.handler(group="billing")(seen.append)
    with pytest.raises(chronik.SendError, match="TOPIC_AUTHORIZATION_FAILED"):
        orders.send(Order(0))
    kafka.allow("shop", "write", "create", topic="orders")
    orders.send(Order(1))
    with pytest.raises(chronik.TopicError, match=r"cannot start: .*group billing"):
        kafka.run(handler)
    kafka.allow("shop", "read", "alter_configs", topic="orders", group="billing")
    kafka.allow("shop", "create", "describe", topic="dlq.billing")
    kafka.run(handler)
    assert seen == values(orders) == [Order(1)]


async def test_a_group_name_that_consumers_use_gets_a_remedy(kafka, caplog):
    orders.send(Order(0))
    with client_of(kafka) as client:
        groups.commit(client, "billing", {("orders", 0): 0})
    async with chronik.running(orders.handler(group="billing")(print)):
        await kafka.async_wait_for(lambda: "not a share group" in caplog.text and "choose another name" in caplog.text, PATIENCE_S)


def test_a_decorated_handler_gets_the_arguments_of_the_inner_function(kafka):
    seen = []

    def logged(function):
        @functools.wraps(function)
        def wrapper(*arguments):
            return function(*arguments)

        return wrapper

    @orders.handler(group="billing")
    @logged
    async def bill(order, record):
        seen.append(record.value)

    orders.send(Order(0))
    kafka.run(bill)
    assert seen == [Order(0)]


def test_mistakes_in_declarations_are_named(shared_kafka):
    def generator(order):
        yield

    with pytest.raises(TypeError, match="has a yield"):
        orders.handler(group="billing")(generator)
    with pytest.raises(TypeError, match="must take the value"):
        orders.handler(group="billing")(lambda: None)
    with pytest.raises(ValueError, match="not the name of a group"):
        orders.handler(group="my group")
    with pytest.raises(chronik.TopicError, match="no handler is declared"):
        shared_kafka.run()
    with pytest.raises(chronik.TopicError, match="generator is not a handler"):
        shared_kafka.run(generator)
    for _ in range(2):
        orders.handler(group="billing")(lambda order: None)
    with pytest.raises(chronik.TopicError, match="each would get only some values"):
        shared_kafka.run()
