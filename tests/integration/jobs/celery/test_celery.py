"""Celery and kombu in the test's own process: routes, records, queues, settings and errors."""

import json
import os
import socket
import warnings
from datetime import UTC, datetime, timedelta

import pytest
from celery import Celery
from kombu import Connection, Exchange, Queue
from kombu.exceptions import ChannelError, OperationalError

from chronik._celery import settings as celery_settings
from chronik._celery.provisioning import ensure_group
from chronik._celery.settings import SettingWarning
from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.metadata import MetadataCache
from chronik._kafka.client.errors import UnreachableError
from tests.integration.jobs.celery.shop.workers import PATIENCE_S, Shop


@pytest.fixture
def shop(shared_kafka, tmp_path):
    with Shop(shared_kafka, tmp_path) as shop:
        yield shop


def admin(kafka):
    return Client(parse_servers(kafka.bootstrap_servers), PATIENCE_S)


def drain(connection, condition):
    while not condition():
        connection.drain_events(timeout=PATIENCE_S)


def test_a_task_is_a_record_with_its_name_and_time(shop):
    moment = datetime.now(UTC) + timedelta(days=400)
    result = shop.send("add", 1, 2, eta=moment)
    shop.send("add", 3, 4, eta=moment.replace(tzinfo=None), queue="mail:{eu}")
    (record,) = shop.kafka.records(f"{shop.namespace}.celery")
    headers = dict(record.headers)
    assert (record.key, headers["task"], headers["id"]) == (result.id.encode(), b"add", result.id.encode())
    assert json.loads(record.value)[0] == [1, 2]
    (other,) = shop.kafka.records(celery_settings.Names(shop.namespace).topic("mail:{eu}"))
    assert headers["chronik.deliver.at"] == dict(other.headers)["chronik.deliver.at"] == moment.isoformat().encode()


def test_a_queue_keeps_everything_until_a_worker_holds_it(shop):
    topic = f"{shop.namespace}.celery"
    shop.send("add", 1, 2)
    with admin(shop.kafka) as client, Connection(shop.url) as connection:

        def setting(kind, name, key):
            return next(row["value"] for row in topics.settings(client, kind, name) if row["name"] == key)

        assert int(setting("topic", topic, "retention.ms")) > 50 * 365 * 86_400_000
        got = []
        with connection.Consumer([Queue("celery")], on_message=got.append):
            drain(connection, lambda: got)
            shop.wait(lambda: setting("topic", topic, "retention.ms") == "86400000")
        assert setting("group", shop.group, "share.retention.hold.enable") == "true"


@pytest.mark.smoke
def test_acknowledge_requeue_reject_and_close(shop):
    for name in ("ack", "requeue", "reject", "left"):
        shop.send("work", name)
    got = []
    with Connection(shop.url) as connection, connection.Consumer([Queue("celery")], on_message=got.append, accept=["json"]):
        drain(connection, lambda: len(got) == 4)
        assert [(one.payload[0][0], one.delivery_info["redelivered"]) for one in got] == [
            (name, False) for name in ("ack", "requeue", "reject", "left")
        ]
        got[0].ack()
        got[1].requeue()
        got[2].reject()
        drain(connection, lambda: len(got) == 5)
        assert got[4].payload[0] == ["requeue"] and got[4].delivery_info["redelivered"]
        got[4].ack()
    shop.wait(lambda: shop.dead_letters() == ["reject"] and shop.kafka.lag(shop.group) == 1)
    with Connection(shop.url) as connection:
        queue = Queue("celery")(connection.default_channel)
        message = shop.wait(lambda: queue.get(accept=["json"]))
        assert message.payload[0] == ["left"]
        message.ack()
    assert shop.kafka.lag(shop.group) == 0


def test_a_message_that_ends_each_consumer_becomes_a_dead_letter(shop):
    def fail(_):
        raise KeyError("unreadable")

    shop.kafka.configure_group(shop.group, {"share.delivery.count.limit": 3})
    shop.send("work", "unreadable")
    for _ in range(3):
        with Connection(shop.url) as connection, connection.Consumer([Queue("celery")], on_message=fail), pytest.raises(KeyError):
            connection.drain_events(timeout=PATIENCE_S)
    shop.wait(lambda: shop.dead_letters() == ["unreadable"])


def test_prefetch_limits_the_messages_of_several_queues(shop):
    for number in range(6):
        shop.send("work", number, queue="ab"[number % 2])
    got = []
    with Connection(shop.url) as connection, connection.Consumer([Queue("a"), Queue("b")], on_message=got.append, prefetch_count=2):
        for done in range(4):
            drain(connection, lambda: len(got) >= done + 2)  # noqa: B023
            with pytest.raises(socket.timeout):
                connection.drain_events(timeout=0.05)
            got[done].ack()


def test_a_publisher_finds_the_queues_that_others_have_bound(shop):
    media = Exchange("media", "topic")
    with Connection(shop.url) as connection:
        for name, pattern in (("videos", "video.#"), ("large", "*.large"), ("gone", "#")):
            Queue(name, media, pattern)(connection.default_channel).declare()
        Queue("gone", media, "#")(connection.default_channel).unbind_from(media, "#")
    for key in ("video", "video.large", "image.large"):
        shop.send("work", key, exchange="media", routing_key=key)
    stored = {name: [json.loads(one.value)[0][0] for one in shop.kafka.records(f"{shop.namespace}.{name}")] for name in ("videos", "large", "gone")}
    assert stored == {"videos": ["video", "video.large"], "large": ["video.large", "image.large"], "gone": []}
    with pytest.raises(OperationalError, match=r"no queue is bound to the exchange 'media' with the routing key 'image.small'"):
        shop.send("work", "lost", exchange="media", routing_key="image.small", retry=False)


def test_count_purge_and_delete(shop):
    shop.send("add", 1, 2)
    shop.send("add", 1, 2, countdown=3600)
    with Connection(shop.url) as connection:
        channel = connection.default_channel
        assert tuple(channel.queue_declare("celery", passive=True)) == ("celery", 2, 0)  # nobody has looked at them yet
        assert shop.app.control.purge() == 2
        assert channel.queue_declare("celery", passive=True).message_count == 0
        channel.queue_delete("celery")
        with pytest.raises(ChannelError, match="NOT_FOUND"):
            channel.queue_declare("celery", passive=True)
    shop.send("add", 5, 6)  # its connection remembers the queue as declared
    assert len(shop.kafka.records(f"{shop.namespace}.celery")) == 1


def test_a_queue_shows_before_its_first_worker_and_counts_only_waiting_tasks(shop):
    shop.send("add", 1, 2)
    with admin(shop.kafka) as client, Connection(shop.url) as connection:
        described = groups.describe(client, shop.group)
        assert (described["state"], described["lag"], described["partitions"][0]["topic"]) == ("Empty", 1, f"{shop.namespace}.celery")
        got = []
        with connection.Consumer([Queue("celery")], on_message=got.append, prefetch_count=1):
            drain(connection, lambda: got)
            shop.send("add", 1, 2, countdown=3600)
            shop.send("add", 1, 2)
            shop.wait(lambda: connection.default_channel.queue_declare("celery", passive=True).message_count == 1)
            assert shop.kafka.lag(shop.group) == 3


def test_a_group_of_0_4_gets_a_backoff_and_keeps_its_attempts(shop):
    needed = {"share.auto.offset.reset": "earliest", "share.retention.hold.enable": "true", "errors.deadletterqueue.topic.name": "dlq.own"}
    shop.kafka.configure_group(shop.group, needed | {"share.delivery.count.limit": 6})
    with admin(shop.kafka) as client:

        def ensured():
            ensure_group(client, celery_settings.Names(shop.namespace))
            values = {row["name"]: row["value"] for row in topics.settings(client, "group", shop.group)}
            return values["share.delivery.count.limit"], values["share.redelivery.backoff.ms"]

        assert ensured() == ("7", "1000")
        shop.kafka.configure_group(shop.group, {"share.delivery.count.limit": 6, "share.redelivery.backoff.ms": 0})
        assert ensured() == ("6", "0")


def test_flow_pauses_a_consumer_and_exchanges_are_not_bound_to_each_other(shop):
    got = []
    with Connection(shop.url) as connection, connection.Consumer([Queue("celery")], on_message=got.append) as consumer:
        consumer.flow(False)
        connection.Producer(on_return=print).publish("job", routing_key="celery")
        with pytest.raises(socket.timeout):
            connection.drain_events(timeout=0.3)
        consumer.flow(True)
        drain(connection, lambda: got)
        with pytest.raises(ChannelError, match="bind its queues to 'all' instead"):
            Exchange("some")(connection.default_channel).bind_to("all")
    assert consumer.channel.connection is None


def test_a_forked_child_publishes_on_its_own_connection(shop):
    shop.send("work", "before")
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        child = os.fork()
    if not child:
        code = 1
        try:
            for number in range(20):
                shop.send("work", f"child {number}")
            code = 0
        finally:
            os._exit(code)
    for number in range(20):
        shop.send("work", f"parent {number}")
    assert os.waitpid(child, 0)[1] == 0
    assert len({record.value for record in shop.kafka.records(f"{shop.namespace}.celery")}) == 41


def test_what_has_no_effect_is_named_once(shared_kafka, tmp_path, monkeypatch):
    monkeypatch.setattr(celery_settings, "_warned", set())
    with Shop(shared_kafka, tmp_path, broker_transport_options={"visibility_timeout": 60}) as shop, pytest.warns(SettingWarning) as caught:
        for _ in range(2):
            shop.send("add", 1, 2, priority=5)
            shop.send("add", 1, 2, queue=Queue("short", message_ttl=5, max_priority=3))
    texts = sorted(str(one.message) for one in caught if one.category is SettingWarning)
    assert [word for text in texts for word in ("x-message-ttl", "priorities", "visibility_timeout") if word in text] == [
        "x-message-ttl",
        "priorities",
        "visibility_timeout",
    ]


def test_delay_raises_when_the_task_cannot_be_stored(kafka, tmp_path):
    with Shop(kafka, tmp_path, broker_transport_options={"timeout": 1}, task_publish_retry=False) as shop:
        shop.send("work", "x" * 3_000_000)
        with pytest.raises(OperationalError, match=r"max\.message\.bytes|larger"):
            shop.send("work", "x" * 17_000_000)
        with kafka.lose_answer("Produce"):
            shop.send("work", "answer lost")
        assert len(kafka.records(f"{shop.namespace}.celery")) == 2
        kafka.kill(1)
        with pytest.raises(OperationalError, match="no broker can be reached"):
            shop.send("work", "no broker")


def test_a_process_goes_on_when_the_only_node_of_its_url_has_died(kafka_cluster):
    url = kafka_cluster.celery_url().split(";")[0]
    with Connection(url) as connection:
        Queue("jobs")(connection.default_channel).declare()
    kafka_cluster.kill(1)
    got = []
    with Connection(url) as connection, connection.Consumer([Queue("jobs")], on_message=got.append):
        connection.Producer().publish("job", routing_key="jobs", retry=True)
        drain(connection, lambda: got)
    assert got[0].payload == "job"


def test_a_server_that_has_timed_out_is_tried_last(shared_kafka):
    cache = MetadataCache()
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        servers = [hanging.getsockname(), *parse_servers(shared_kafka.bootstrap_servers)]
        with Client(servers[:1], 0.2, cache=cache) as impatient, pytest.raises(UnreachableError):
            impatient.metadata([])
        hanging.accept()[0].close()
        with Client(servers, PATIENCE_S, cache=cache) as client:
            assert client.metadata([]).brokers
        hanging.setblocking(False)
        with pytest.raises(BlockingIOError):
            hanging.accept()


@pytest.mark.chronik(users={"web": "p@ss/word", "other": "secret"}, acls=True, tls=True)
def test_logins_tls_and_the_acls_of_the_guide(kafka):
    kafka.allow("web", "Create", "Write", topic="celery.", prefix=True)
    with Celery(broker=kafka.celery_url("web"), set_as_current=False) as app:
        app.send_task("add", (1, 2))
        assert "word" not in app.connection().as_uri()
    with Celery(broker=kafka.celery_url("other"), set_as_current=False) as app:
        with pytest.raises(OperationalError, match="TOPIC_AUTHORIZATION_FAILED"):
            app.send_task("add", (1, 2))
        with pytest.raises(OperationalError, match="TOPIC_AUTHORIZATION_FAILED"):
            app.control.revoke("a task")  # it retries for ever what may be retried
    with Connection(kafka.celery_url("other").replace("secret", "wrong")) as connection, pytest.raises(Exception, match="login of user other"):
        connection.ensure_connection(max_retries=0)
    unknown_authority = kafka.celery_url("web").partition("&ssl_ca_certs")[0]
    with Connection(unknown_authority) as connection, pytest.raises(OperationalError, match="certificate"):
        connection.ensure_connection(max_retries=0)
    assert len(kafka.records("celery.celery")) == 1
