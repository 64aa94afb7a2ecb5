"""Clients while one node is silent, slow, or behind a NAT that forgets.

A request's timeout is longer than the patience of a test, so a client that waits for one fails it.
"""

import socket
import subprocess
import sys
import threading
from concurrent.futures import Future
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import chronik
from chronik._formats.registry import RegistryClient
from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.connection import client as client_module
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.doubts import doubts
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.client.settings.addresses import http_addresses
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from chronik._kafka.records.reader import Record
from tests.integration.jobs.topics.links import Link
from tests.integration.jobs.topics.support import PATIENCE_S, environment, values

NEVER_S = 10 * PATIENCE_S
STAYS_LISTED = {"broker.session.timeout.ms": 3_600_000}
SECURED = {"settings": STAYS_LISTED, "nodes": 3, "users": {"web": "secret"}, "tls": True}
SENDER = """
import os, sys
if "gevent" in sys.argv[1]:
    from gevent import monkey
    monkey.patch_all(thread=sys.argv[1] == "gevent")
import chronik

topic = chronik.Topic("news", str, timeout=3600)
topic.send("parent")
if not os.fork():
    topic.send("child")
    os._exit(0)
sys.exit(os.wait()[1] != 0)
"""
ENQUEUER = """
import sys
import django
from django.conf import settings

backend = {"BACKEND": "chronik.django.Backend", "QUEUES": ["default", "mail"], "OPTIONS": {"send_timeout": 3600}}
settings.configure(INSTALLED_APPS=["shop"], TASKS={"default": backend})
django.setup()
from shop.tasks import note

for line in sys.stdin:
    for _ in range(12):
        print(note.enqueue(line).id, flush=True)
"""


def soon(work):
    """Return the result of `work`, or fail after PATIENCE_S."""
    future = Future()

    def run():
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 - the test gets it
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future.result(PATIENCE_S)


@pytest.fixture
def links(kafka):
    """A link to each node, by its id."""
    with ExitStack() as stack:
        servers = parse_servers(kafka.bootstrap_servers)
        yield {node: stack.enter_context(closing(Link(address))) for node, address in enumerate(servers, 1)}


def client_through(links):
    return Client([link.address for link in links.values()], NEVER_S, ports={node: link.address[1] for node, link in links.items()})


def write(producer, value):
    return producer.write("news", [Record(0, 0, None, value)] * 3, [0, 1, 2])


def stored(kafka):
    return sorted(record.value for record in kafka.records("news"))


@pytest.mark.slow
@pytest.mark.chronik(**SECURED)
def test_a_running_process_goes_on_without_a_hung_node(kafka):
    senders = [chronik.Topic(f"news{number}", str, url=kafka.celery_url("web"), timeout=NEVER_S + number % 2) for number in range(6)]
    for topic in senders:
        kafka.create_topic(topic.name, 3)
        topic.send_many(["before"] * 12, key=lambda _, keys=iter(range(12)): str(next(keys)))
    followed = iter(senders[0].read(follow=True))
    assert soon(lambda: [next(followed).value for _ in range(12)]) == ["before"] * 12
    kafka.pause(leader_of=("news0", 0))
    soon(lambda: [topic.send("after", key=str(key)) for topic in senders for key in range(12)])
    assert soon(lambda: [next(followed).value for _ in range(12)]) == ["after"] * 12
    for topic in senders:
        assert sorted(soon(lambda topic=topic: values(topic))) == ["after"] * 12 + ["before"] * 12


@pytest.mark.slow
@pytest.mark.chronik(**SECURED)
@pytest.mark.parametrize("kind", ["threads", "gevent"])
def test_a_new_process_and_its_child_pass_a_hung_first_node(kafka, kind):
    kafka.create_topic("news", 3)
    kafka.pause(1)
    subprocess.run([sys.executable, "-c", SENDER, kind], env=environment(kafka.celery_url("web")), check=True, timeout=PATIENCE_S)
    assert stored(kafka) == [b"child", b"parent"]


@pytest.mark.slow
@pytest.mark.chronik(nodes=3, settings=STAYS_LISTED)
def test_django_enqueues_each_task_once_while_a_node_hangs(kafka):
    """One process runs before the node hangs, and one starts afterwards."""
    kafka.create_topic("django.default", 3)
    command = [sys.executable, "-c", ENQUEUER]
    options = {"cwd": Path(__file__).with_name("django_project"), "env": environment(kafka.celery_url()), "text": True}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options) as running:
        try:
            print("before", file=running.stdin, flush=True)
            ids = soon(lambda: [running.stdout.readline().strip() for _ in range(12)])
            kafka.pause(1)
            ids += running.communicate("after\n", PATIENCE_S)[0].split()
        finally:
            running.kill()
    ids += subprocess.check_output(command, input="new\n", timeout=PATIENCE_S, **options).split()
    assert len(ids) == 36
    assert sorted(record.key.decode() for record in kafka.records("django.default")) == sorted(ids)


@pytest.mark.slow
@pytest.mark.chronik(nodes=3)
def test_gevent_without_its_threads_still_sends(kafka):
    subprocess.run([sys.executable, "-c", SENDER, "gevent-sockets"], env=environment(kafka.celery_url()), check=True, timeout=PATIENCE_S)
    assert stored(kafka) == [b"child", b"parent"]


@pytest.mark.slow
@pytest.mark.chronik(nodes=3)
def test_a_handler_starts_while_the_first_node_hangs(kafka):
    news = chronik.Topic("news", str, timeout=NEVER_S)
    news.send("value")
    kafka.pause(1)
    seen = []
    soon(lambda: kafka.run(news.handler(group="g")(lambda value: seen.append(value)), timeout=PATIENCE_S))
    assert seen == ["value"]


@pytest.mark.slow
@pytest.mark.chronik(nodes=3, settings=STAYS_LISTED)
def test_a_change_finds_the_next_controller(kafka):
    with Client(parse_servers(kafka.bootstrap_servers), NEVER_S) as client:
        kafka.pause(client.metadata([], at_controller=True).controller_id)
        assert soon(lambda: client.metadata([], at_controller=True)).brokers
        soon(lambda: topics.create(client, "news", 1, 2, {}))
        assert soon(lambda: client.metadata(["news"], at_controller=True)).topics[0].error_code == 0


@pytest.mark.slow
@pytest.mark.chronik(nodes=3)
def test_a_black_hole_in_front_of_a_healthy_node(links):
    """The cluster goes on listing that node."""
    with client_through(links) as client:
        assert len(client.metadata([]).brokers) >= 2
        holed = next(link for link in links.values() if client.any().address.endswith(f":{link.address[1]}"))
        holed.is_black_hole = True
        assert soon(lambda: client.metadata([])).brokers
    with client_through(links) as other:
        assert soon(lambda: other.metadata([])).brokers
    assert holed.address in doubts


@pytest.mark.slow
@pytest.mark.parametrize("kind", [pytest.param(nodes, marks=pytest.mark.chronik(nodes=nodes)) for nodes in (1, 3)])
def test_connections_that_a_nat_has_dropped_get_no_records(kafka, links, monkeypatch, kind):
    kafka.create_topic("news", 3)
    with Producer(client_through(links)) as producer:
        write(producer, b"before")
        monkeypatch.setattr(client_module, "IDLE_S_MAX", 0.0)
        for link in links.values():
            link.forget()
        soon(lambda: write(producer, b"after"))
    assert stored(kafka) == [b"after"] * 3 + [b"before"] * 3


def test_an_idle_connection_that_works_is_kept(links, monkeypatch):
    monkeypatch.setattr(client_module, "IDLE_S_MAX", 0.0)
    monkeypatch.setattr("chronik._kafka.client.connection.race.HEAD_START_S_MAX", NEVER_S)
    with client_through(links) as client:
        first = client.any()
        doubts.trust(links[1].address, NEVER_S)  # its head start, on a loaded machine
        assert client.any() is first and links[1].accepted == 1


def test_tcp_keeps_an_idle_connection_alive(kafka):
    address = parse_servers(kafka.bootstrap_servers)[0]
    with Connection(*address) as connection, socket.fromfd(connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as copy:
        assert copy.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


@pytest.mark.slow
@pytest.mark.chronik(nodes=3)
@pytest.mark.parametrize("delays_s", [(0.15, 0.15, 0.15), (0.8, 0.0, 0.0)], ids=["far", "one-loaded"])
def test_slow_nodes_fail_nothing_and_get_each_record_once(kafka, links, delays_s):
    """Without idempotence, a request that was cut short would fail, and one that was repeated would be stored twice."""
    kafka.create_topic("news", 3)
    for link, delay_s in zip(links.values(), delays_s, strict=True):
        link.delay_s = delay_s
    with Producer(client_through(links), is_idempotent=False) as producer:
        for value in (b"a", b"b"):
            soon(lambda value=value: write(producer, value))
    assert stored(kafka) == [b"a"] * 3 + [b"b"] * 3


@pytest.mark.slow
@pytest.mark.chronik(nodes=3)
def test_a_change_that_was_sent_waits_for_its_node(kafka):
    with Client(parse_servers(kafka.bootstrap_servers), NEVER_S) as client:
        client.metadata([])
        asked = []

        def ask():
            connection = client.any()
            asked.append(parse_servers(connection.address)[0])
            kafka.pause(parse_servers(kafka.bootstrap_servers).index(asked[0]) + 1)
            return connection.ask(MetadataRequest(topics=[]), MetadataResponse)

        def resume_when_doubted():
            try:
                kafka.wait_for(lambda: asked and asked[0] in doubts, PATIENCE_S)
                threading.Event().wait(1)  # several calls of the watcher
            finally:
                kafka.resume()

        resuming = threading.Thread(target=resume_when_doubted)
        resuming.start()
        assert client.retry(ask, repeatable=False).brokers
        resuming.join()
    assert len(asked) == 1


@pytest.mark.slow
@pytest.mark.chronik(nodes=3, settings=STAYS_LISTED)
def test_requests_follow_a_leader_and_a_coordinator(kafka):
    kafka.create_topic("news")
    kafka.produce("news", b"value")
    servers = parse_servers(kafka.bootstrap_servers)
    with Client(servers, NEVER_S) as client:
        reader = Reader(client, "news", [0])
        kafka.pause(leader_of=("news", 0))
        assert soon(lambda: [record.value for _, record in reader.last(1)]) == [b"value"]
        kafka.resume()

        def ask_coordinator():
            connection = client.coordinator("g")
            connection.greet()
            return parse_servers(connection.address)[0]

        former = client.retry(ask_coordinator)
        kafka.pause(servers.index(former) + 1)
        assert soon(lambda: client.retry(ask_coordinator)) != former


@pytest.mark.slow
@pytest.mark.chronik(nodes=3, settings=STAYS_LISTED)
def test_a_list_of_groups_has_those_of_a_hung_coordinator(kafka):
    """The last node is asked after those that take over from it."""
    kafka.create_topic("news")
    names = [f"group{number}" for number in range(10)]
    with Client(parse_servers(kafka.bootstrap_servers), NEVER_S) as client:
        for name in names:
            groups.commit(client, name, {("news", 0): 0})
        kafka.pause(max(row["coordinator"] for row in groups.all_groups(client)[0]))
        found, silent = soon(lambda: groups.all_groups(client))
    assert ([row["group"] for row in found], silent) == (names, [])


def test_the_schema_registry_of_a_silent_node_is_left_out(kafka):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        addresses = http_addresses(f"http://127.0.0.1:{silent.getsockname()[1]},{kafka.schema_registry_url}", "registry")
        registry = RegistryClient(addresses, "", NEVER_S, Access())
        assert soon(lambda: registry.ask("POST", ["subjects", "news", "versions"], {}, {"schema": '"string"'}))["id"]
