"""Rules that hold for all routes of the console, and the series of its charts."""

from unittest.mock import MagicMock

import httpx
import pytest
from msgspec import to_builtins

from broker.network.phases import Sampler
from broker.network.stats import NetworkStats
from broker.node.health.addresses import ClientAddress
from broker.node.health.history import SAMPLES, History, Levels
from chronik._kafka.records.reader import Record
from gateway.console import runbooks
from gateway.console.app import create_app
from gateway.console.display import Display
from gateway.console.routes import access, brokers, cluster, groups, jobs, producing, records, schemas, sql, topics
from gateway.node import Refused
from gateway.registry.errors import RegistryError

MODULES = (access, brokers, cluster, groups, jobs, producing, records, schemas, sql, topics)
ROUTES = [(method, route.path) for module in MODULES for route in module.routes.routes for method in route.methods]
READ_ONLY = {"caller": {"user": "a", "host": "", "unlimited": True}, "logged_in": True, "read_only": True, "registry": True, "public_status": True}
CHANGES = [(method, path) for method, path in ROUTES if method != "GET" and path not in ("/records", "/schema/check", "/sql")]


@pytest.mark.parametrize(("handover", "routes", "expected"), [({}, ROUTES, 401), (READ_ONLY, CHANGES, 403)], ids=["no login", "read-only"])
async def test_no_route_is_unguarded(handover, routes, expected):
    app = create_app(MagicMock(), None)
    transport = httpx.ASGITransport(lambda scope, receive, send: app({**scope, "state": {"handover": handover}}, receive, send))
    async with httpx.AsyncClient(transport=transport, base_url="http://node/console/api") as http:
        assert len(routes) > 10
        assert {route: (await http.request(*route, json={})).status_code for route in routes} == dict.fromkeys(routes, expected)


def test_without_the_registry_a_record_is_shown_but_not_filtered():
    display, record = Display(MagicMock()), Record(0, 0, None, b"\0\0\0\0\x01\x02", ())
    display._codec = MagicMock(**{"decode.side_effect": RegistryError(50001, "no leader")})
    assert display.show(record, "value", 100)["problem"] == "no leader"
    with pytest.raises(Refused, match="no leader"):
        display.content(record, "value")


def test_an_export_that_fails_says_so_in_its_last_line():
    def chunks():
        yield b"{}\n"
        raise OSError("no leader")

    sent = []
    with pytest.raises(OSError, match="no leader"):
        sent.extend(records._with_failure_line(chunks()))
    assert sent == [b"{}\n", b'{"error": "this export is incomplete: no leader"}\n']


def sampled(seconds):
    stats, wall_ms = NetworkStats(), 0
    history = History(stats, Sampler(), lambda: wall_ms, lambda: Levels(7, 500))
    for number, second in enumerate(seconds):
        wall_ms = 1000 * second
        stats.api(0, "Produce").answered_bytes += 100
        stats.api(0, "Produce").observe(1_500_000)
        history.run(1000 * number)
    return to_builtins(list(history.points))


def test_charts_add_the_nodes_and_wait_for_the_last_one():
    found = cluster.combined([sampled(range(31)), sampled(range(30))])
    assert (found["times"], found["bytes_in"], found["lag"], found["produce_p50_us"]) == ([10, 20], [200, 200], [14, 14], [1536, 1536])


def test_charts_show_refusals_apart():
    stats, wall_ms = NetworkStats(), 0
    history = History(stats, Sampler(), lambda: wall_ms, lambda: Levels(0, 0))
    history.run(0)
    produce = stats.api(0, "Produce")
    produce.observe(50_000)
    produce.answered_bytes += 9_000
    produce.note_refusal(50_000, 9_000, 80)
    stats.bytes_in += 9_000
    stats.bytes_out += 80
    wall_ms = 10_000
    history.run(10_000)
    found = cluster.combined([to_builtins(list(history.points))])
    assert (found["bytes_in"], found["bytes_out"], found["produce_p99_us"]) == ([0], [0], [None])
    assert (found["bytes_refused"], found["refused_p99_us"]) == ([900], [64])


def test_charts_include_a_node_that_reports_no_refusals_yet():
    older = [{name: value for name, value in point.items() if "refused" not in name} for point in sampled(range(11))]
    found = cluster.combined([older, sampled(range(11))])
    assert (found["bytes_in"], found["bytes_refused"]) == ([200], [0])


def test_a_node_keeps_one_hour_in_order_of_time():
    assert len(sampled(range(0, 7200, 10))) == SAMPLES
    assert [point["time_s"] for point in sampled([0, 10, 20, 30, 20, 30])] == [10, 20, 30]


def test_the_addresses_of_a_service_are_joined_by_protocol():
    addresses = [
        ClientAddress("Kafka OUTSIDE", "SASL_SSL", "one.example", 9094, ("PLAIN", "SCRAM-SHA-512")),
        ClientAddress("Kafka OUTSIDE", "SASL_SSL", "", 9094, ("PLAIN", "SCRAM-SHA-512")),
        ClientAddress("Kafka OUTSIDE", "SASL_SSL", "", 9094, ("PLAIN", "SCRAM-SHA-512")),  # another worker
        ClientAddress("REST proxy", "http", "", 8082),
        ClientAddress("REST proxy", "http", "", 8082, url="https://rest.example/two"),
    ]
    assert [tuple(row.values()) for row in cluster.services(addresses, "::1")] == [
        ("Kafka OUTSIDE", "SASL_SSL with PLAIN, SCRAM-SHA-512", ["one.example:9094", "[::1]:9094"]),
        ("REST proxy", "HTTP", ["http://[::1]:8082"]),
        ("REST proxy", "HTTPS", ["https://rest.example/two"]),
    ]


@pytest.mark.parametrize("name", ["operations/missing.md", "../README.md", "conf.py", "operations/../../README.md", "a" * 300 + ".md"])
def test_only_pages_of_the_manual_are_served(name):
    with pytest.raises(Refused, match="no such page"):
        runbooks.page(name)


def test_a_runbook_shows_neither_comments_nor_markup_of_its_text():
    assert runbooks.as_html("## It's `full`\n<!-- scene: x -->\n<b>\n") == """<h2 id="its-full">It's <code>full</code></h2>\n<p>&lt;b&gt;</p>\n"""
