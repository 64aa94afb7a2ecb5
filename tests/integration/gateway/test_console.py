"""Every view of the console, in Chromium, on three nodes without logins."""

import json
import re
from contextlib import closing

import httpx
import psutil
import pytest
from confluent_kafka import AcknowledgeType, Consumer, ShareConsumer
from playwright.sync_api import expect

from chronik._jobs.dead_letters import resent
from chronik._jobs.record_ids import identified
from chronik._kafka.client.administration import groups, share_groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.protocol._generated.streams_group_heartbeat import StreamsGroupHeartbeatResponse
from chronik._kafka.records.reader import Record
from tests.integration.support.clients import wait_applied
from tests.integration.support.commands import ctl
from tests.integration.support.console import MARKS, opened
from tests.support.processes import ProcessCluster, wait_until
from tests.unit.coordinator.topologies import heartbeat_request, part, topology
from tools.harness.browser import chromium
from tools.harness.ports import free_ports

pytestmark = [pytest.mark.area("jobs"), *MARKS]
LARGEST = (1 << 63) - 1
START_MS = 1_767_225_600_000  # 2026-01-01
MARKUP = "<img src=x onerror=alert(1)>/?#%"


def write(client, topic, values, partition=None):
    records = [Record(0, START_MS + 1000 * number, b"user-%d" % number, value, (("source", b"web"),)) for number, value in enumerate(values)]
    Producer(client).write(topic, records, [partition] * len(records))


def create(client, topic, values=(), partitions=1):
    topics.create(client, topic, partitions, -1, {"retention.ms": "-1", "max.message.bytes": "20000000"})
    write(client, topic, values)


def stored(client, topic, partition=0):
    return [record for _, record in Reader(client, topic, [partition]).last(10)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = ProcessCluster(tmp_path_factory.mktemp("console"), environment={"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3"})
    made.nodes[1].environment["CHRONIK_SCHEMA_REGISTRY_PORT"] = str(free_ports(1)[0])
    with made:
        with Client(parse_servers(made.bootstrap), 60) as client:
            create(client, "orders", [b'{"order": %d, "status": "paid", "items": [{"price": 9.90}]}' % number for number in range(120)], 3)
            groups.commit(client, "billing", {("orders", number): 10 for number in range(3)})
        yield made
    assert made.surprises() == []


@pytest.fixture
def client(cluster):
    with Client(parse_servers(cluster.bootstrap), 60) as made:
        yield made


@pytest.fixture(scope="module")
def browser():
    with chromium() as made:
        yield made


@pytest.fixture
def console(browser, cluster):
    with opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as made:
        yield made


def test_a_topic_is_created_by_keyboard_then_changed_and_deleted(console, client):
    console.open("topics")
    console.sees("orders")
    for key in ("Tab", "Enter", "Tab", "Enter"):
        console.page.keyboard.press(key)
    expect(console.dialog.get_by_label("Name")).to_be_focused()
    console.page.keyboard.type("invoices\n")
    console.sees("No records")
    console.open("topics/invoices/settings?search=segment.ms")
    console.act("Edit", {"Value": "soon"}, refused="segment.ms")
    console.act("Edit", {"Value": "7200000"})
    console.sees("2 h")
    console.fill({"Search settings": ""})
    console.photograph("settings")
    console.open("topics/invoices/partitions")
    console.act("Add partitions", {"New total": "4"})
    expect(console.row("Raft state")).to_have_count(4)
    console.act("Delete topic", {"Type its name to confirm": "orders"}, refused="not the name")
    console.act("Delete topic", {"Type its name to confirm": "invoices"})
    console.open("topics/invoices")
    console.sees("there is no such topic")
    console.photograph("error")


def test_records_are_found_by_page_offset_time_and_filter_and_exported(console):
    keys = console.page.locator("td.key")
    console.open("topics/orders")
    expect(keys).to_have_text([f"user-{number}" for number in range(119, 69, -1)])
    console.button("Next").click()
    expect(keys.first).to_have_text("user-69")
    console.fill({"Start": "time", "Time": "2026-01-01T00:01:57"})
    console.button("Search").click()
    expect(keys).to_have_text(["user-117", "user-118", "user-119"])
    console.open("topics/orders?start=offset&at=7&partition=1")
    expect(console.page.get_by_role("cell").nth(2)).to_have_text("7")
    console.open("topics/orders?filter=total>5")
    console.sees("is not a condition")
    console.fill({"Filter": "$.order<2"})
    console.button("Search").click()
    console.page.reload()
    expect(keys).to_have_text(["user-1", "user-0"])
    with console.page.expect_download() as download:
        console.page.get_by_role("link", name="Export").click()
    exported = map(json.loads, download.value.path().read_text().splitlines())
    assert sorted((row["key"], row["partition_count"]) for row in exported) == [("user-0", 3), ("user-1", 3)]


def test_records_stay_exact_in_the_live_tail_and_when_they_are_edited(console, client):
    create(client, "events")
    console.open("topics/events?live=1")
    console.sees("No records")
    assert console.page.request.get(f"{console.url}/console/api/record?topic=events&partition=0&offset=0").status == 404
    record = Record(0, START_MS, b"a\r\nb", json.dumps({"id": LARGEST, "note": MARKUP}).encode() + b"\r\n", (("raw", b"\xff"), ("raw", None)))
    Producer(client).write("events", [record])
    console.button("2026-01-01 00:00:00.000").click()
    expect(console.page.locator("pre .literal")).to_have_text(str(LARGEST))
    console.sees(MARKUP)
    console.act("Edit and resend", {"Value": "edited\n"})
    console.sees("Written to events-0 at offset 1")
    copy = stored(client, "events")[1]
    assert (copy.key, copy.value, copy.headers) == (record.key, b"edited\r\n", record.headers)


def test_a_record_of_10_mb_on_another_node_is_shortened_downloaded_and_resent(console, client):
    create(client, "large", partitions=3)
    number = max(client.topic("large").partitions, key=lambda one: one.leader_id).partition_index
    value = b"0123456789" * 1_000_000
    write(client, "large", [value], number)
    console.open(f"topics/large?open={number}-0")
    console.sees("Only the beginning is shown")
    assert len(console.page.content()) < 200_000
    with console.page.expect_download() as download:
        console.page.get_by_role("link", name="Download 10 MB").click()
    console.act("Resend")
    assert {download.value.path().read_bytes(), stored(client, "large", number)[1].value} == {value}


def test_schemas_are_compared_and_encode_and_decode_records(console, client):
    def schema(*more):
        return json.dumps({"type": "record", "name": "Payment", "fields": [{"name": "id", "type": "long"}, *more]})

    console.open("schemas")
    console.sees("No schemas")
    console.act("Register schema", {"Subject": "payments-value", "Schema": schema()})
    console.act("New version", {"Schema": schema({"name": "currency", "type": "string"})}, refused="currency")
    console.act("New version", {"Schema": schema({"name": "currency", "type": "string", "default": "EUR"})})
    console.act("Set compatibility", {"Level": "FULL"})
    console.sees("CompatibilityFULL")
    console.fill({"Compare with": "1"})
    expect(console.page.locator("ins")).to_contain_text("currency")
    console.photograph("schema")
    create(client, "payments")
    console.open("topics/payments?filter=$.currency=CHF")
    console.act("Produce record", {"Value": json.dumps({"id": LARGEST, "currency": "CHF"})})
    expect(console.page.locator("td.value")).to_contain_text(str(LARGEST))
    assert stored(client, "payments")[0].value == b"\0\0\0\0\x02\xfe" + b"\xff" * 8 + b"\x01\x06CHF"
    console.open("schemas")
    console.sees("payments-value")
    console.photograph("schemas")
    console.open("schemas/payments-value")
    console.act("Delete subject")
    console.sees("No schemas")


def test_an_edited_protobuf_record_keeps_its_type_and_the_bytes_of_its_key(console, client):
    def register(subject, kind, schema):
        console.open("schemas")
        console.act("Register schema", {"Subject": subject, "Format": kind, "Schema": schema})
        expect(console.button("New version")).to_be_visible()
        return console.page.request.get(f"{console.url}/console/api/schema", params={"subject": subject}).json()["shown"]["id"].to_bytes(5)

    key = register("../a b/%2F", "JSON", '{"type": "object"}') + b'{ "price":1.50 }'
    second_type = register("shop/item.proto", "PROTOBUF", 'syntax = "proto3"; message A {} message B { int64 id = 1; }') + b"\x02\x02"
    create(client, "items")
    Producer(client).write("items", [Record(0, START_MS, key, second_type + b"\x08\x07", ())])
    console.open("topics/items?open=0-0&filter=$.id=7")
    console.sees('"price": 1.5')
    console.act("Edit and resend", {"Value": json.dumps({"id": LARGEST})})
    copy = stored(client, "items")[1]
    assert (copy.key, copy.value) == (key, second_type + b"\x08" + b"\xff" * 8 + b"\x7f")


def test_schemas_are_checked_referred_to_found_by_id_and_deleted_by_version(console):
    money = {"type": "record", "name": "Money", "fields": []}
    console.open("schemas")
    console.act("Set global level", {"Level": "FORWARD"})
    console.sees("Global compatibility: FORWARD")
    console.act("Register schema", {"Subject": "money", "Schema": json.dumps(money)})
    console.button("New version").click()
    for schema, verdict in ((money | {"name": "Other"}, "cannot read"), (money | {"doc": "checked"}, "Valid and compatible")):
        console.fill({"Schema": json.dumps(schema)}, console.dialog)
        console.button("Check only").click()
        console.sees(verdict)
    console.photograph("check only")
    console.button("Cancel").click()
    console.act("New version", {"Schema": json.dumps(money | {"doc": "stored"})})
    console.sees("Versions2")
    console.act("Delete version")
    console.sees("Versions1")
    console.open("schemas")
    console.act("Register schema", {"Subject": "prices", "Schema": '{"type": "array", "items": "Money"}', "References": "Money=money:1"})
    console.page.get_by_role("link", name="Uses Money").click()
    console.page.get_by_role("link", name="Used by schema").click()
    console.sees("prices, version 1")
    console.photograph("by id")
    console.fill({"Schema id": "999"})
    console.button("Find").click()
    console.sees("999 not found")


def test_any_protobuf_message_is_produced_on_a_phone(console, client):
    create(client, "doors")
    console.page.set_viewport_size({"width": 390, "height": 844})
    console.open("schemas")
    schema = 'syntax = "proto3"; message A {} message B { int64 id = 1; }'
    console.act("Register schema", {"Subject": "doors-value", "Format": "PROTOBUF", "Schema": schema})
    console.open("topics/doors")
    console.act("Produce record", {"Value": '{"id": 7}', "Value message": "B"})
    assert stored(client, "doors")[0].value[5:] == b"\2\2\x08\7"
    views = {"": "3 of 3", "topics/orders?partition=0&start=oldest&open=0-0": "Resend", "schemas/doors-value": "int64", "settings": "Source"}
    for view, text in (views | {"groups/billing": "orders"}).items():
        console.open(view)
        console.sees(text)
        console.photograph("phone " + view.partition("/")[0])
        assert console.page.evaluate("document.documentElement.scrollWidth") <= 390, view


def test_a_search_goes_on_until_it_is_stopped_or_ends(console):
    """The test holds each request, and lets it end after one match, as a large topic would."""
    held, keys = [], console.page.locator("td.key")

    def release():
        wait_until("a request", lambda: console.page.title() and held)
        route = held.pop()
        route.continue_(post_data=route.request.post_data_json | {"rows": 1})

    console.page.route("**/api/records", lambda route: held.append(route))
    console.open("topics/orders?filter=USER-11")
    release()
    release()
    expect(keys).to_have_text(["user-119", "user-118"])
    expect(console.page.get_by_role("progressbar")).to_have_attribute("max", "120")
    console.photograph("searching")
    console.button("Stop").click()
    release()
    console.button("Next").click()
    for _ in range(10):
        release()
    console.sees("9 records of 118 searched")
    expect(console.button("Stop")).to_have_count(0)


def test_views_export_and_live_tail_use_what_is_typed(console, client):
    create(client, "binary", [(-2).to_bytes(8, signed=True), b"\x81\xa2id\x07"])
    values = console.page.locator("td.value")
    console.open("topics/binary?open=0-1")
    for view, text in {"hex": "81 a2 69 64 07", "integer": "integer -2", "msgpack": '{"id": 7}'}.items():
        console.fill({"Values as": view})
        console.sees(text)
    console.photograph("views")
    console.fill({"Filter": "$.id=7"})
    with console.page.expect_download() as download:
        console.page.get_by_role("link", name="Export").click()
    assert json.loads(download.value.path().read_text())["offset"] == 1
    console.fill({"Filter": "user-0"})
    console.button("Live tail").click()
    expect(values).to_have_text([re.compile("base64")])


def test_records_are_deleted_and_replicas_and_broker_settings_are_changed(console, client):
    create(client, "old", [b"a", b"b", b"c"])
    confirmed = {"Type the topic's name to confirm": "old"}
    console.open("topics/old")
    console.act("Delete records", confirmed | {"Partition": "0", "Before offset": "9"}, refused="ends at offset 3")
    console.act("Delete records", confirmed | {"Partition": "0", "Before offset": "2"})
    expect(console.page.locator("td.value")).to_have_text(["c"])
    console.act("Delete records", confirmed)
    console.sees("No records")
    console.open("topics/old/partitions")
    console.act("Change replicas", {"Nodes": "1, 9"}, refused="9")
    console.act("Change replicas", {"Nodes": "2, 1"})
    wait_until("the move", lambda: client.topic("old").partitions[0].replica_nodes == [2, 1])
    console.open("settings/2?search=log.retention.bytes")
    console.act("Edit", {"Value": "5000000000"})
    console.sees("5000000000", "all brokers")
    console.photograph("broker settings")
    console.act("Reset")
    expect(console.row("all brokers")).to_have_count(0)


def test_offsets_are_reset_after_a_preview(console, client):
    groups.commit(client, MARKUP, {("orders", 0): 10})
    console.open("groups")
    console.page.get_by_role("link", name=MARKUP).click()
    console.button("Reset offsets").click()
    console.fill({"Move": "by", "Records": "-3"})
    console.button("Preview").click()
    console.sees("repeats 3")
    console.photograph("reset")
    assert groups.committed(client, MARKUP) == {("orders", 0): 10}
    console.button("Apply").click()
    expect(console.dialog).to_be_hidden()
    assert groups.committed(client, MARKUP) == {("orders", 0): 7}
    console.button("Reset offsets").click()
    console.fill({"Partition": "2"}, console.dialog)
    console.button("Preview").click()
    console.button("Apply").click()
    expect(console.dialog).to_be_hidden()
    assert groups.committed(client, MARKUP) == {("orders", 0): 7, ("orders", 2): 0}
    console.act("Delete group")
    assert MARKUP not in [row["group"] for row in groups.all_groups(client)[0]]


def test_groups_show_their_members_and_lag(console, cluster):
    console.open("topics/orders/consumers")
    expect(console.row("billing").get_by_role("cell")).to_contain_text(["90", " d"])
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "shipping", "group.protocol": "consumer", "client.id": "packer"}
    with closing(Consumer(settings | {"auto.offset.reset": "earliest"})) as consumer:
        consumer.subscribe(["orders"])
        consumer.commit(consumer.poll(60), asynchronous=False)
        console.open("groups/shipping")
        console.sees("Kindconsumer", "Stable", "packer")
        console.photograph("group")
        console.open("groups")
        console.sees("billing", "shipping")
        console.photograph("groups")


def test_a_streams_group_shows_its_tasks_and_lag(console, client):
    groups.commit(client, "totals", {("orders", 0): 10})
    topics.change_settings(client, "group", "totals", {"streams.initial.rebalance.delay.ms": "0"})
    join = heartbeat_request("counter", 0, topology(part(["orders"])), group_id="totals", process_id="process")
    wait_until("the tasks", lambda: client.coordinator("totals").ask(join, StreamsGroupHeartbeatResponse).active_tasks)
    console.open("groups/totals")
    console.sees("Kindstreams", "0_0, 0_1, 0_2")
    expect(console.row("orders").first.get_by_role("cell").nth(3)).to_contain_text(" d")
    console.photograph("streams")


def test_a_dead_letter_goes_back_to_its_queue(console, cluster, client):
    create(client, "jobs", [b"resize"])
    topics.create(client, "dlq.jobs", 1, 3, {"errors.deadletterqueue.group.enable": "true"})
    topics.change_settings(client, "group", "workers", {"share.auto.offset.reset": "earliest", "errors.deadletterqueue.topic.name": "dlq.jobs"})
    wait_applied(cluster)
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "workers", "share.acknowledgement.mode": "explicit"}
    with closing(ShareConsumer(settings)) as consumer:
        consumer.subscribe(["jobs"])
        wait_until("the job", lambda: [consumer.acknowledge(job, AcknowledgeType.REJECT) for job in consumer.poll(0.5)])
        consumer.commit_sync()
    console.open("groups/workers/dead")
    console.sees("Share group", "resize", "rejected by client")
    console.act("Resend")
    console.sees("No dead jobs", "1 job in jobs: no worker reads this topic")
    console.photograph("queue")
    console.open("topics/dlq.jobs?open=0-0")
    console.sees("Dead letter of workers resent")
    expect(console.button("Resend")).to_have_count(0)
    console.page.get_by_role("link", name="Show the original").click()
    expect(console.page.locator("pre").first).to_have_text("resize")
    first, second = stored(client, "jobs")
    assert (second.key, second.value, second.headers[:-1]) == (first.key, b"resize", resent(identified(first, "jobs", 0), "workers").headers)
    console.open("groups?search=workers")
    expect(console.row("workers").get_by_role("cell").nth(5)).to_have_text("1")


def test_a_queue_links_to_the_job_that_holds_a_key(console, cluster, client):
    topics.create(client, "accounts", 1, 3, {})
    Producer(client).write("accounts", [Record(0, START_MS, b"ann", value) for value in (b"open", b"deposit", b"close")])
    topics.change_settings(client, "group", "tellers", {"share.auto.offset.reset": "earliest", "share.key.order.enable": "true"})
    wait_applied(cluster)
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "tellers", "share.acknowledgement.mode": "explicit"}
    with closing(ShareConsumer(settings)) as consumer:
        consumer.subscribe(["accounts"])
        wait_until("the first job", lambda: consumer.poll(0.5))
        console.open("groups/tellers")
        expect(console.row("running")).to_contain_text("rdkafka")
        console.photograph("key-order")
        console.row("close").get_by_role("link", name="after job 0").click()
        expect(console.page.locator("pre").first).to_have_text("open")


def celery_task(name, number, *marks):
    envelope = {"headers": {"argsrepr": f"({number}, {LARGEST})", "kwargsrepr": "{'to': 'Zoë'}", "retries": 2, "eta": None}, "properties": {}}
    task_id = b"5c1f0b7e-%d" % number
    headers = (
        ("task", name.encode()),
        ("id", task_id),
        ("content-type", b"application/x-python-serialize"),
        ("kombu", json.dumps(envelope).encode()),
    )
    return Record(0, START_MS, task_id, b"\x80\x04K\x01.", (*headers, *marks))


def test_celery_tasks_and_their_dead_letters_are_shown_and_filtered_by_name(console, client):
    create(client, "celery", [b"no task"])
    origin = {"topic": b"celery", "partition": b"0", "offset": b"1", "group": b"celery"}
    marks = [(f"__dlq.errors.{name}", value) for name, value in origin.items()]
    Producer(client).write("celery", [celery_task("shop.mail", 1), celery_task("shop.mail_all", 2), celery_task("a b*", 3, *marks)])
    names = console.page.locator("td.task")
    console.open("topics/celery")
    expect(names).to_have_text(["a b*", "shop.mail_all", "shop.mail", "–"])
    expect(console.row("5c1f0b7e-2")).to_contain_text(f"(2, {LARGEST}) {{'to': 'Zoë'}}")
    console.page.get_by_text("5c1f0b7e-3").click()
    console.sees("retries: 2", "Show the original")
    console.photograph("tasks")
    console.button("shop.mail").click()
    expect(names).to_have_text(["shop.mail"])
    expect(console.page.get_by_label("Filter")).to_have_value("task=shop.mail")
    console.fill({"Filter": "task=shop.*"})
    console.button("Search").click()
    expect(names).to_have_text(["shop.mail_all", "shop.mail"])
    console.open("topics/celery")
    console.button("a b*").click()
    expect(names).to_have_text(["a b*"])


def test_a_dead_letter_shows_its_reason_whole_and_as_text(console, client):
    create(client, "dlq.reasons", [b"no letter"])
    frames = '  File "shop.py", line 7, in <module>\n    bill(order)\n' * 60
    reason = f"Traceback (most recent call last):\n{frames}ValueError: <b>Zoë</b> has no card"
    facts = {"topic": "orders", "partition": "0", "offset": "1", "group": "billing", "message": reason}
    marks = [(f"__dlq.errors.{name}", value.encode()) for name, value in facts.items()]
    Producer(client).write("dlq.reasons", [Record(0, START_MS, b"order-17", b"{}", marks)])
    console.open("topics/dlq.reasons")
    console.page.get_by_text("order-17").click()
    console.sees("Why it was given up")
    assert console.page.locator("pre", has_text="Traceback").inner_text() == reason
    console.photograph("reason")


def test_the_overview_has_the_addresses_for_clients(console, cluster):
    console.page.context.grant_permissions(["clipboard-read"])
    console.open("")
    console.button("Copy the bootstrap servers of Kafka").click()
    assert console.page.evaluate("navigator.clipboard.readText()") == cluster.bootstrap
    console.sees("Kafka PLAINTEXT", f"http://127.0.0.1:{cluster.nodes[1].environment['CHRONIK_SCHEMA_REGISTRY_PORT']}")
    console.photograph("addresses")


def test_a_click_anywhere_on_a_row_opens_it_unless_it_selects_text(console):
    console.open("topics")
    console.row("orders").get_by_text("in sync").click()
    value, details = console.page.locator("td.value code").first, console.page.locator("tr.details")
    value.click()
    expect(details).to_contain_text('"order": 119')
    value.click()
    expect(details).to_have_count(0)
    value.drag_to(value, source_position={"x": 2, "y": 5}, target_position={"x": 100, "y": 5})
    assert '"order"' in console.page.evaluate("String(getSelection())")
    assert "open=" not in console.page.url
    console.button("2026-01-01 00:01:59.000").press("Enter")
    expect(details).to_have_count(1)


def test_a_phone_has_records_and_lag_on_its_first_screen(console):
    console.page.set_viewport_size({"width": 390, "height": 664})  # what Safari leaves of 844
    wanted = {"topics?search=orders": "120", "topics/orders": '{"order": 118,', "groups?search=billing": "90", "groups/billing": "33"}
    for view, text in wanted.items():
        console.open(view)
        expect(console.page.get_by_role("cell").filter(has_text=re.compile("^ ?" + re.escape(text))).first).to_be_in_viewport(ratio=0.99)
        console.photograph("first screen " + re.sub(r"\W", " ", view))


def test_mirrors_show_their_topics(console, cluster, tmp_path):
    console.open("mirrors")
    console.sees("No mirrors")
    with ProcessCluster(tmp_path, 1) as source, Client(parse_servers(source.bootstrap), 60) as client:
        create(client, "legacy", [b"old"])
        status, body = cluster.nodes[1].post("/admin/mirrors", name="old-cluster", servers=[source.bootstrap], replicas=3)
        assert status == 200, body
        expect(console.row("legacy")).to_contain_text("copying")
        console.photograph("mirrors")
        assert cluster.nodes[1].post("/admin/mirrors/change", name="old-cluster", paused=True)[0] == 200


def test_the_bucket_shows_both_tiers_and_the_last_backup(browser, tmp_path):
    tiered = {"remote.storage.enable": "true", "segment.bytes": "1048576", "local.retention.bytes": "1", "retention.ms": "-1"}
    with (
        ProcessCluster(tmp_path, 1, {"CHRONIK_REMOTE_URL": f"file://{tmp_path}/bucket", "CHRONIK_REMOTE_BACKUP_INTERVAL": "2s"}) as cluster,
        Client(parse_servers(cluster.bootstrap), 60) as client,
        opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as console,
    ):
        topics.create(client, "clicks", 2, -1, tiered)
        for _ in range(6):
            write(client, "clicks", [bytes(10_000)] * 50, 0)
        console.open("bucket")
        expect(console.row("clicks").get_by_role("cell").nth(3)).to_contain_text("MB")
        console.sees("s ago")
        console.photograph("bucket")
        console.row("clicks").get_by_role("link").click()
        console.sees("First on disk")


def test_a_topic_is_restored_from_a_backup(browser, tmp_path):
    environment = {
        "CHRONIK_REMOTE_URL": f"file://{tmp_path}/bucket",
        "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h",
        "CHRONIK_AUDIT_FILE": f"{tmp_path}/audit",
    }
    with (
        ProcessCluster(tmp_path, 1, environment) as cluster,
        Client(parse_servers(cluster.bootstrap), 60) as client,
        opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as console,
    ):
        create(client, "orders", [b"right"])
        create(client, "payments", [b"paid"])
        ctl(cluster, "backup now --timeout 60")
        write(client, "orders", [b"wrong"])
        topics.delete(client, ["payments"])
        ctl(cluster, "backup now --timeout 60")
        console.open("backups")
        earlier = console.row("on request").nth(1)
        console.act("Restore a topic", {"Restore as": "orders"}, earlier, refused="overwrites nothing")
        console.act("Restore a topic", {"Topic": "payments"}, earlier)
        console.act("Restore a topic", {"Topic": "orders"}, earlier)
        expect(console.row("restore payments from")).to_contain_text("done")
        expect(console.row("restore orders as orders-restored")).to_contain_text("done")
        assert [record.value for topic in ("orders-restored", "payments") for record in stored(client, topic)] == [b"right", b"paid"]

        for _ in range(3):
            write(client, "orders", [bytes(900_000)])
        ctl(cluster, "backup now --timeout 60")
        ctl(cluster, "backup restore orders --as slow --throttle 1 --no-wait")
        expect(console.row("as slow")).to_contain_text("running")
        console.photograph("backups")
        console.act("Stop", within=console.row("as slow"))
        console.sees("slow was removed again")
        entries = [json.loads(line) for line in (tmp_path / "audit").read_text().splitlines()]
        assert [one["result"] for one in entries if one["action"] == "POST /admin/backups/restore"] == ["failed", "ok", "ok", "ok"]

        create(client, "mails", [b"done", b"first", b"second"])
        share_groups.reset(client, "senders", {("mails", 0): 1})
        ctl(cluster, "backup now --timeout 60")
        topics.delete(client, ["mails"])
        console.open("backups")
        expect(console.row("on request")).to_have_count(4)
        console.button("Restore a topic", console.row("on request").first).click()
        console.fill({"Topic": "mails"}, console.dialog)
        console.dialog.locator("[type=submit]").click()
        console.sees("This repeats up to 2 jobs of group senders in mails")
        assert "restore mails" not in ctl(cluster, "task list")
        console.button("Restore anyway").click()
        expect(console.row("restore mails from")).to_contain_text("done")


def test_a_browser_gets_the_overview_and_a_program_its_json(console, cluster):
    assert json.loads(cluster.nodes[1].get("/")[1])["name"] == "chronik"
    assert cluster.nodes[1].post("/admin/verify")[0] < 300
    assert "script-src 'self';" in console.page.goto(console.url).headers["content-security-policy"]
    console.sees("3 of 3", "verify node 1")
    expect(console.page.locator("canvas")).to_have_count(4)
    console.open("requests?minutes=60")
    console.sees("fsync")
    console.photograph("requests")
    console.button("Switch theme").click()
    console.page.reload()
    expect(console.page.locator("html")).to_have_css("color-scheme", "dark")


def test_other_sites_change_nothing(console, client):
    own = {"Chronik-Console": "1"}
    for headers, status in (({}, 403), (own | {"Sec-Fetch-Site": "same-site"}, 403), (own | {"Host": "rebound.example"}, 401)):
        assert httpx.post(f"{console.url}/console/api/topic/delete", json={"topic": "orders"}, headers=headers, trust_env=False).status_code == status
    assert client.topic("orders")


def test_the_login_appears_if_only_some_requests_need_it(console):
    console.page.route("**/api/records", lambda route: route.continue_(headers=route.request.headers | {"x-forwarded-for": "192.0.2.1"}))
    console.open("topics/orders")
    expect(console.button("Log in")).to_be_visible()


def test_a_link_logs_in_a_browser_on_another_machine_once(console, cluster):
    console.page.set_extra_http_headers({"x-forwarded-for": "192.0.2.1"})
    console.open("topics")
    console.sees("chronik console")
    expect(console.page.get_by_label("Password")).to_have_count(0)
    console.photograph("login-by-link")
    link = ctl(cluster, "console", admin=console.url).split()[0]
    console.page.goto(link)
    expect(console.page).to_have_url(f"{console.url}/console/#/")
    console.open("topics")
    console.sees("orders")
    console.page.goto(link)
    console.sees("link was used already")


def test_the_gateway_starts_at_first_use_and_after_a_crash(console, cluster):
    def gateways(node):
        return [child for child in psutil.Process(cluster.nodes[node].pid).children() if "gateway" in child.cmdline()]

    console.open("topics")
    console.sees("orders")
    console.photograph("topics")
    assert gateways(2) == []
    gateways(1)[0].kill()
    console.open("raft")
    console.sees("up to date")


def test_views_work_while_a_node_is_down(console, cluster, client):
    cluster.nodes[3].kill()
    cluster.wait_taken_over(3)
    write(client, "orders", [b"meanwhile"], 0)
    views = {"": "Next step", "topics/orders?partition=0": "meanwhile", "groups": "billing", "groups/billing": "Lag91", "topics": "orders"}
    for view, text in (views | {"topics/orders/partitions": "Raft state", "raft/orders/0": "unreachable"}).items():
        console.open(view)
        console.sees(text)
        console.photograph("node down " + view.partition("?")[0].replace("/", " "))
    cluster.nodes[1].kill()
    console.sees("This node does not respond")
