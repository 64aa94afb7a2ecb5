"""Whatever an operator deletes under a running handler, it goes on or says what to do."""

import asyncio

import pytest

import chronik
from chronik._cluster.handle import ClusterHandle
from chronik._kafka.client.administration import groups, users
from cli.ctl.command import Exit
from tests.integration.jobs.topics.support import PATIENCE_S, client_of, settings
from tests.integration.support.commands import ctl

orders = chronik.Topic("orders", str)
signups = chronik.Topic("signups", str)
SECURED = pytest.mark.chronik(users={"shop": "secret", "root": "secret"}, acls=True, settings={"super.users": "User:root"})


@pytest.fixture(autouse=True)
def _frequent_heartbeats(monkeypatch):
    monkeypatch.setattr("chronik._kafka.client.sharing.membership.REFRESH_S", 0.2)


def handler(topic, group, seen, **arguments):
    @topic.handler(group=group, **arguments)
    async def handle(value):
        seen.append(value)
        if value == "bad":
            raise chronik.Reject("it is bad")

    return handle


async def handled(kafka, topic, value, seen):
    kafka.produce(topic.name, value)
    await kafka.async_wait_for(lambda: value in seen, PATIENCE_S)


async def logged(kafka, caplog, text):
    await kafka.async_wait_for(lambda: text in caplog.text, PATIENCE_S)


async def test_topics_and_settings_come_back_and_the_group_cannot_be_deleted(kafka, caplog):
    seen = []
    async with chronik.running(handler(orders, "mail", seen, ordered=True)):
        await handled(kafka, orders, "first", seen)
        assert "stop its consumers" in ctl(kafka, "group delete mail --yes", code=1)
        assert "stop them first" in ctl(kafka, "group delete mail --topic orders --yes", code=1)
        kafka.delete_topic("orders")
        await logged(kafka, caplog, "Topic orders was deleted")
        await handled(kafka, orders, "second", seen)

        before = settings(kafka, "group", "mail")
        ctl(kafka, "config unset group mail share.retention.hold.enable share.key.order.enable errors.deadletterqueue.topic.name")
        await logged(kafka, caplog, "Settings of group mail were deleted")
        assert settings(kafka, "group", "mail") == before

        kafka.delete_topic("dlq.mail")
        await handled(kafka, orders, "bad", seen)
        await logged(kafka, caplog, "Topic dlq.mail was deleted")
        await kafka.async_wait_for(lambda: kafka.records("dlq.mail"), PATIENCE_S)

        kafka.configure_group("mail", {"errors.deadletterqueue.topic.name": "dlq.other"})
        await logged(kafka, caplog, "Create dlq.other with the settings")
        advised = caplog.text.rpartition("with the settings")[2].splitlines()[0]
        ctl(kafka, "topic create dlq.other" + advised.replace(" ", " --config "))
        await orders.asend("bad")
        await kafka.async_wait_for(lambda: kafka.records("dlq.other"), PATIENCE_S)


async def test_a_value_that_is_deleted_while_it_runs_holds_up_no_other(kafka):
    seen = []
    is_deleted = asyncio.Event()

    @orders.handler(group="mail", concurrency=1)
    async def handle(value):
        seen.append(value)
        await is_deleted.wait()

    async with chronik.running(handle):
        await handled(kafka, orders, "first", seen)
        ctl(kafka, "topic delete-records orders --all --yes")
        is_deleted.set()
        await handled(kafka, orders, "second", seen)
    assert kafka.lag("mail") == 0


@SECURED
async def test_a_deleted_right_stops_only_its_handler_and_a_deleted_user_is_named(kafka, caplog):
    mailed, billed = [], []
    kafka.allow("shop", "all", topic="*", group="mail")
    kafka.allow("shop", "all", group="billing")
    async with chronik.running(handler(orders, "mail", mailed)) as mail, chronik.running(handler(orders, "billing", billed)):
        await handled(kafka, orders, "first", billed)
        ctl(kafka, "acl remove User:shop --group billing --operation all --yes", user="root", password="secret")
        await logged(kafka, caplog, "share group billing")
        assert "chronik acl add" in caplog.text
        await handled(kafka, orders, "second", mailed)
        assert mail.problem is None and "group mail" not in caplog.text and "second" not in billed
        kafka.allow("shop", "all", group="billing")
        await kafka.async_wait_for(lambda: "second" in billed, PATIENCE_S)

        with ClusterHandle.of({"servers": kafka.celery_url("root")}, PATIENCE_S).client() as client:
            users.delete(client, "shop")
        await logged(kafka, caplog, "chronik user list")
        assert "login of user shop" in caplog.text


@pytest.mark.chronik(settings={"log.retention.check.interval.ms": 200})
@pytest.mark.parametrize("config", [{}, {"share.group.id": "mail"}], ids=str)
async def test_a_topic_is_taken_out_of_a_group_that_goes_on(kafka, config):
    seen = []
    kafka.create_topic("orders", config={"retention.ms": 1} | config)
    async with chronik.running(handler(signups, "mail", seen)):
        await asyncio.to_thread(kafka.run, handler(orders, "mail", seen))
        await handled(kafka, signups, "ada", seen)
        await orders.asend_many(["a", "b", "c"])
        assert "dropped 3 unfinished jobs" in ctl(kafka, "group delete mail --topic orders --yes")
        assert "has no topic orders" in ctl(kafka, "group delete mail --topic orders --yes", code=Exit.NOT_FOUND)
        await kafka.async_wait_for(lambda: not kafka.records("orders"), PATIENCE_S)
        await handled(kafka, signups, "bob", seen)
    assert seen == ["ada", "bob"]


def test_a_topic_is_taken_out_of_a_group_that_has_never_run_and_of_a_consumer_group(kafka):
    orders.send("a")
    signups.send("ada")
    ctl(kafka, "config set topic orders share.group.id=mail")
    output = ctl(kafka, "group delete mail --topic orders --yes")
    assert "dropped 1 unfinished job" in output and "config unset topic orders retention.ms" in output
    assert not settings(kafka, "topic", "orders")["share.group.id"]
    with client_of(kafka) as client:
        groups.commit(client, "readers", {("orders", 0): 0, ("signups", 0): 1})
        assert "dropped 1 unread record" in ctl(kafka, "group delete readers --topic orders --yes")
        assert groups.committed(client, "readers") == {("signups", 0): 1}
