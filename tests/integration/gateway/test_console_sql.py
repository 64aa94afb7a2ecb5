"""The SQL page in Chromium, on a node with logins and ACLs. `ann` may read all topics that begin with `shop`, and only describe `audit`."""

import csv
import io
import json
import os
from pathlib import Path

import httpx
import psutil
import pytest
from playwright.sync_api import expect

from chronik import _extras
from chronik._kafka.client.administration import acls, topics, users
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from tests.integration.support.console import MARKS, opened
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.browser import chromium
from tools.harness.ports import free_ports

pytestmark = [pytest.mark.area("sql"), *MARKS, pytest.mark.skipif(_extras.missing("sql", "SQL") is not None, reason="needs the extra sql")]
SECURED = {"super.users": "User:admin", "authorizer.class.name": "StandardAuthorizer", "sasl.enabled.mechanisms": "SCRAM-SHA-512"}
START_MS = 1_767_225_600_000  # 2026-01-01
LARGEST = (1 << 63) - 1
SET = ("OMP_NUM_THREADS", "ARROW_DEFAULT_MEMORY_POOL", "TZ")
TOKEN = "secret-token"
OPERATOR = {"Authorization": f"Bearer {TOKEN}"}
ENDLESS = 'select count(*) from "shop.orders", range(1e15::bigint) where _offset = hash(range)'
"""It must not end with a name: the editor would complete that, and look up the columns with a second query."""
AVRO = {
    "type": "record",
    "name": "Payment",
    "fields": [{"name": "cents", "type": "long"}, {"name": "day", "type": {"type": "int", "logicalType": "date"}}],
}
PROTOBUF = 'syntax = "proto3"; import "google/protobuf/timestamp.proto"; message Door { int64 id = 1; google.protobuf.Timestamp at = 2; }'
JSON = {"type": "object", "properties": {"note": {"type": "string"}}}


def create(client, topic, values):
    topics.create(client, topic, 2, 1, {"retention.ms": "-1"})
    records = [Record(0, START_MS + 60_000 * number, b"user-%d" % number, value, ()) for number, value in enumerate(values)]
    Producer(client).write(topic, records)


def framed(registry, topic, kind, schema, data):
    answer = httpx.post(f"{registry}/subjects/{topic}-value/versions", json={"schemaType": kind, "schema": schema}, timeout=60, headers=OPERATOR)
    return b"\0" + answer.raise_for_status().json()["id"].to_bytes(4) + data


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    (port,) = free_ports(1)
    registry = f"http://127.0.0.1:{port}"
    environment = {"CHRONIK_SCHEMA_REGISTRY_PORT": str(port), "CHRONIK_ADMIN_TOKEN": TOKEN, "CHRONIK_ADMIN_CONSOLE": "read-only"}
    with ProcessCluster(tmp_path_factory.mktemp("sql"), 1, environment, forked=False) as made:
        with Client(parse_servers(made.bootstrap), 60) as client:
            orders = [{"id": LARGEST - number, "status": "paid" if number % 4 else "failed", "items": number % 5} for number in range(120)]
            create(client, "shop.orders", [json.dumps(one).encode() for one in orders])
            create(client, "shop-avro", [framed(registry, "shop-avro", "AVRO", json.dumps(AVRO), b"\x54\x02"), b"\0\0\0\0\x01\xff"])
            create(client, "shop-proto", [framed(registry, "shop-proto", "PROTOBUF", PROTOBUF, b"\0\x08\x07\x12\x02\x08\x3c")])
            create(client, "shop-json", [framed(registry, "shop-json", "JSON", json.dumps(JSON), b'{"note": "hi"}')])
            secret = framed(registry, "salaries", "JSON", json.dumps({"properties": {"bonus": {"type": "integer"}}}), b'{"bonus": 9}')
            for topic in ("salaries", "audit", "shop-copy"):
                create(client, topic, [secret if topic != "audit" else b'{"who": "bob"}'])
            for user in ("admin", "ann"):
                users.set_password(client, user, f"secret:{user}")
        with Client(parse_servers(made.bootstrap), 60, access=Access(Login("admin", "secret:admin"))) as client:
            topics.change_settings(client, "broker", "all", SECURED)
            wait_until("the ACLs", lambda: "ACLs are enforced" in made.nodes[1].log.read_text())
            rights = [("shop", Pattern.PREFIXED, Operation.READ), ("audit", Pattern.LITERAL, Operation.DESCRIBE)]
            acls.add(client, [Acl(Resource.TOPIC, name, pattern, "User:ann", "*", right, Permission.ALLOW) for name, pattern, right in rights])
        yield made.nodes[1]
    assert made.surprises() == []


@pytest.fixture(scope="module")
def browser():
    with chromium() as made:
        yield made


@pytest.fixture
def console(browser, node):
    with opened(browser, f"http://127.0.0.1:{node.admin}") as made:
        made.open("sql")
        made.fill({"User": "ann", "Password": "secret:ann"})
        made.button("Log in").click()
        made.sees("No result yet")
        yield made


def run(console, query):
    console.fill({"Query": query})
    console.page.keyboard.press("Control+Enter")


def cells(console):
    return console.page.locator(".result td")


def lines(console):
    return console.page.locator(".cm-line")


def download(console, button):
    with console.page.expect_download() as saved:
        console.button(button).click()
    return saved.value.suggested_filename, saved.value.path().read_bytes().decode("utf-8-sig")


def outcome(node, query, user="ann"):
    url = f"http://127.0.0.1:{node.admin}/console/api/sql"
    answer = httpx.post(url, json={"query": query}, headers={"Chronik-Console": "1"}, auth=(user, f"secret:{user}"), timeout=200)
    return json.loads(answer.raise_for_status().text.splitlines()[-1])


def processes_of(node, command):
    found = []
    for child in psutil.Process(node.pid).children(recursive=True):
        try:
            found += [child] if command in child.cmdline() else []
        except psutil.NoSuchProcess:
            continue
    return found


def test_a_query_is_written_with_the_list_of_topics_and_its_result_is_drawn(console):
    expect(console.page.locator(".tables > ul > li")).to_have_text(["audit", "shop-avro", "shop-copy", "shop-json", "shop-proto", "shop.orders"])
    console.button("Columns of shop.orders").click()
    expect(console.page.locator(".tables li li").filter(has_text="status")).to_contain_text("VARCHAR")
    console.button("id").click()
    expect(console.page.get_by_label("Query")).to_have_text('select "id" from "shop.orders" limit 100')
    run(console, "select status, count(*) as orders, sum(items) as items from shop.orders group by 1 order by 1")
    expect(cells(console)).to_have_text(["failed", "30", "60", "paid", "90", "180"])
    console.button("Chart").click()
    expect(console.page.locator(".bars .span")).to_have_count(4)
    console.photograph("sql bars")
    run(
        console, "select time_bucket(interval 20 minute, _timestamp) as time, max(id) from shop.orders where _timestamp < now() group by 1 order by 1"
    )
    expect(cells(console).nth(1)).to_have_text(str(LARGEST))
    expect(cells(console).first).to_have_text("2026-01-01 00:00:00+00")
    console.button("Chart").click()
    expect(console.page.get_by_role("img", name="By time").locator("canvas")).to_be_visible()
    console.photograph("sql lines")
    console.page.set_viewport_size({"width": 390, "height": 844})
    console.page.wait_for_function("() => document.documentElement.scrollWidth <= 390")
    console.photograph("sql phone")


def test_values_stay_exact_and_are_no_formulas_in_the_exports(console):
    texts = ["007", "=1+1", "a;=1+1", 'say "1"', "<img src=x onerror=alert(1)>", "one\n=two", "Zoë", "true"]
    run(console, f"select {LARGEST}, 0.1000000000000000000001, -12.5, null, " + ", ".join(f"'{text}' as t" for text in texts))
    expect(cells(console)).to_have_text([str(LARGEST), "0.1000000000000000000001", "-12.5", "NULL", *texts])
    name, text = download(console, "CSV")
    _, row = csv.reader(io.StringIO(text, newline=""))
    assert (name, row[:4]) == ("result.csv", [f'="{LARGEST}"', '="0.1000000000000000000001"', "-12.5", ""])
    assert row[4:] == ['="007"', '="=1+1"', "a;'=1+1", 'say "1"', f'="{texts[4]}"', "one\n'=two", "Zoë", '="true"']
    _, text = download(console, "JSON Lines")
    assert list(json.loads(text, parse_float=str).values()) == [LARGEST, "0.1000000000000000000001", "-12.5", None, *texts]
    run(console, "from range(1e12::bigint)")
    console.sees("The result has more than 10,000 rows")
    name, text = download(console, "CSV")
    assert (name, len(text.splitlines())) == ("result-first-10000-rows.csv", 10_001)


def test_exports_have_one_kind_of_cell_in_a_column_and_nested_values_as_json(console):
    nested = "{'a': [n, null], 'it''s': 'x\"'} s, '{\"n\":\n1.10}'::json j, null::int[] nothing"
    run(console, f"select 1 / (3 - n) f, 10.5::decimal(38, 20) d, (10 ** (17 * n))::bigint long, {nested} from range(2) t(n)")
    expect(cells(console).first).to_have_text("0.3333333333333333")
    _, first, second = csv.reader(io.StringIO(download(console, "CSV")[1], newline=""))
    assert (first[:3], second[0], second[2]) == (["0.3333333333333333", f"10.5{'0' * 19}", '="1"'], "0.5", f'="{10**17}"')
    row = json.loads(download(console, "JSON Lines")[1].splitlines()[1], parse_float=str)
    assert (row["s"], row["j"], row["nothing"]) == ({"a": [1, None], "it's": 'x"'}, {"n": "1.10"}, None)


@pytest.mark.parametrize("width", [1360, 390])
def test_no_cell_breaks_or_overprints_its_neighbour(console, width):
    console.page.set_viewport_size({"width": width, "height": 900})
    run(console, "select _timestamp, null::text n, * exclude (_timestamp) from shop.orders limit 3")
    expect(console.page.locator(".result .null").first).to_be_visible()
    fits = "cell => [...cell.children].every(one => one.getClientRects().length === 1) && cell.scrollWidth <= cell.clientWidth"
    assert cells(console).evaluate_all(f"cells => cells.every({fits})")
    assert console.page.evaluate("document.documentElement.scrollWidth") <= width
    console.photograph(f"sql cells {width}")


def test_topics_columns_and_fields_are_completed(console):
    def complete(typed, wanted):
        console.page.keyboard.type(typed)
        expect(console.page.locator(".cm-tooltip-autocomplete:not(.cm-tooltip-autocomplete-disabled) [aria-selected]")).to_contain_text(wanted)
        console.photograph("sql completion")
        console.page.wait_for_timeout(200)  # the editor ignores keys just after the list has opened
        console.page.keyboard.press("Tab")

    console.sees("shop-avro")
    console.page.get_by_label("Query").click()
    complete("from shop.o", "shop.orders")
    complete(" o join latest(shop-p", "shop-proto")
    complete(") p on true\nselect stat", "status")
    complete(", p.a", "at")
    complete(", o._raw.val", "value")
    expect(lines(console)).to_have_text(["from shop.orders o join latest(shop-proto) p on true", 'select status, p."at", o._raw.value'])
    console.page.keyboard.press("Control+Enter")
    console.sees("120 rows")


def test_a_query_is_kept_and_a_topic_links_to_its_rows(console):
    history = console.page.locator(".history li")
    run(console, "select 42")
    expect(cells(console)).to_have_text(["42"])
    console.fill({"Query": "select 'not run'"})
    console.page.get_by_role("link", name="Topics").click()
    console.page.get_by_role("link", name="SQL", exact=True).click()
    expect(lines(console)).to_have_text(["select 'not run'"])
    console.page.reload()
    expect(lines(console)).to_have_text(["select 'not run'"])
    console.open("topics/shop.orders")
    console.photograph("sql topic")
    console.page.get_by_label("Tabs").get_by_role("link", name="SQL").click()
    expect(lines(console)).to_have_text(['from "shop.orders" limit 100'])
    expect(history).to_have_text(["select 'not run'", "select 42"])
    history.last.get_by_role("button").click()
    expect(lines(console)).to_have_text(["select 42"])
    console.button("Log out ann").click()
    console.fill({"User": "admin", "Password": "secret:admin"})
    console.button("Log in").click()
    console.sees("salaries")
    expect(history).to_have_count(0)


def test_a_link_shows_its_query_but_does_not_run_it(console):
    query = "select 'a&b=#?%' as text\nfrom shop.ordrs"
    console.fill({"Query": query})
    console.button("Link").click()
    link = console.page.locator(".copyable code").inner_text()
    console.page.goto("about:blank")
    posts = []
    console.page.on("request", lambda request: request.method == "POST" and posts.append(request.url))
    console.page.goto(link)
    console.sees("Read the query, then run it", "shop-avro")
    expect(lines(console)).to_have_text(query.splitlines())
    assert posts == []
    console.button("Run").click()
    console.sees("did you mean shop.orders?")
    console.photograph("sql error")


def test_a_running_query_is_confined_has_no_keys_and_ends_when_it_is_stopped(console, node):
    wait_until("the end of earlier queries", lambda: not processes_of(node, "console-query"))
    run(console, ENDLESS)
    console.sees("of about 120 records")
    console.photograph("sql running")
    (child,) = processes_of(node, "console-query")
    (gateway,) = processes_of(node, "gateway")
    assert all("Seccomp:\t2" in Path(f"/proc/{thread.id}/status").read_text() for thread in child.threads())
    assert TOKEN in gateway.environ().values()
    assert {name for name in child.environ() if not name.startswith("PYTHON")} <= {*SET, "LD_LIBRARY_PATH", "CHRONIK_COMPILED"}
    descriptors = {os.readlink(path) for path in Path(f"/proc/{child.pid}/fd").iterdir()}
    assert descriptors == {"/dev/null", os.readlink(f"/proc/{child.pid}/fd/0")}  # its link
    for process in (gateway, psutil.Process(node.pid)):
        assert not [one.path for one in process.memory_maps() if "duckdb" in one.path or "pyarrow" in one.path]
    console.button("Stop").click()
    console.sees("The query was stopped")
    wait_until("the end of its process", lambda: not child.is_running())


def test_a_query_ends_with_its_gateway_and_the_page_says_so(console, node):
    wait_until("the end of earlier queries", lambda: not processes_of(node, "console-query"))
    run(console, ENDLESS)
    console.sees("of about 120 records")
    (child,) = processes_of(node, "console-query")
    child.parent().kill()
    console.sees("The connection ended before the query did")
    wait_until("the end of its process", lambda: not child.is_running() or child.status() == psutil.STATUS_ZOMBIE)


def test_acls_hold_for_records_and_schemas(node):
    for query in ("from salaries", "select count(*) from audit"):
        message = outcome(node, query)["message"]
        assert "AUTHORIZATION_FAILED; grant the right with `chronik acl add ann" in message
        assert "a query needs the right READ on topic" in message
    copied = outcome(node, "select * exclude (_raw) from shop-copy")
    assert "needs the right DESCRIBE" in json.dumps(copied)
    assert outcome(node, "select bonus from salaries", "admin")["rows"] == [["9"]]
    assert (
        httpx.post(f"http://127.0.0.1:{node.admin}/console/api/sql", json={"query": "select 1"}, headers={"Chronik-Console": "1"}).status_code == 401
    )


def test_all_formats_are_decoded_in_the_sandbox_and_misfits_are_reported(node):
    tables = "(from shop-avro where day < '2000-01-01'), (from shop-proto where \"at\" > '1970-01-01'), shop-json"
    found = outcome(node, f'select cents, day, id, "at", note, (select count(_error) from shop-avro) from {tables}')
    assert found.get("rows") == [["42", "1970-01-02", "7", "1970-01-01 00:01:00+00", "hi", "1"]], found
    assert "shop-avro" in found["warnings"][0]


def test_a_query_reads_no_file_of_the_node(node):
    assert "can read only topics" in outcome(node, f"from read_text('{node.log}')", "admin")["message"]
