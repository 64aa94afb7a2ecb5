"""GetTelemetrySubscriptions (key 71) and PushTelemetry (key 72), up to the text of /metrics."""

import gzip
import struct
from random import Random

import pytest
from prometheus_client.parser import text_string_to_metric_families

from admin_api.metrics import text_lines
from broker.serving.telemetry import otlp, store
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from chronik._kafka.protocol._generated.get_telemetry_subscriptions import GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse
from chronik._kafka.protocol._generated.push_telemetry import PushTelemetryRequest, PushTelemetryResponse
from chronik._kafka.protocol.primitives import write_uvarint


def nested(number, content):
    head = bytearray([number << 3 | 2])
    write_uvarint(head, len(content))
    return bytes(head) + content


def metric(name, value=1.0, counter=False, **attributes):
    point = b"\x21" + struct.pack("<d", value)
    for key, text in attributes.items():
        point += nested(7, nested(1, key.encode()) + nested(2, nested(1, text.encode())))
    numbers = nested(7, nested(1, point) + b"\x10\x02\x18\x01") if counter else nested(5, nested(1, point))
    return nested(1, nested(2, nested(2, nested(1, name.encode()) + numbers)))


class Pusher:
    def __init__(self, world, software="java"):
        self.client = world.client()
        self.client.call(ApiVersionsRequest(client_software_name=software, client_software_version="1"), ApiVersionsResponse, 3)
        self.wanted = self.client.call(GetTelemetrySubscriptionsRequest(), GetTelemetrySubscriptionsResponse, 0)

    async def push(self, metrics, **more):
        fields = {"client_instance_id": self.wanted.client_instance_id, "subscription_id": self.wanted.subscription_id, **more}
        return (await self.client.acall(PushTelemetryRequest(metrics=metrics, **fields), PushTelemetryResponse, 0)).error_code


def scraped(world, name="chronik_client_gauge"):
    text = "".join(text_lines(list(world.stats.pushed_by_clients())))
    return [sample for family in text_string_to_metric_families(text) for sample in family.samples if sample.name == name]


@pytest.fixture(autouse=True)
def subscriptions(world):
    java = {"metrics": "a.", "interval.ms": "1000", "match": "client_software_name=ja.a"}
    world.broker.change_image(client_metrics={"java": java, "all": {"metrics": "b.", "interval.ms": "5000"}})


@pytest.mark.parametrize(("software", "expected"), [("java", (["a.", "b."], 1000)), ("javascript", (["b."], 5000))])
def test_matching_subscriptions_are_combined(world, software, expected):
    wanted = Pusher(world, software).wanted
    assert (wanted.requested_metrics, wanted.push_interval_ms) == expected


async def test_subscribed_metrics_are_shown_until_the_client_is_gone(world):
    payload = metric("a.x", 2.5, topic='t"\n') + metric("b.y", 7, counter=True) + metric("c.unasked") + metric("a.idle", float("nan"))
    assert await Pusher(world).push(gzip.compress(payload), compression_type=1) == 0
    assert [(one.labels["metric"], one.labels["topic"], one.value) for one in scraped(world)] == [("a.x", 't"\n', 2.5)]
    assert [one.value for one in scraped(world, "chronik_client_counter_total")] == [7]
    world.clock.now += store.KEPT_MS_MIN
    assert scraped(world) == []


async def test_attributes_cannot_forge_labels_or_repeat_a_series(world):
    payload = metric("a.x", client_software_name="forged") + metric("a.x", empty="") + metric("a.x", __name__="up") + metric("a." + "x" * 600)
    await Pusher(world).push(payload)
    assert [one.labels["client_software_name"] for one in scraped(world)] == ["java"]


async def test_errors(world):
    pusher = Pusher(world)
    assert await pusher.push(b"\xff") == await pusher.push(b"no gzip", compression_type=1) == ErrorCode.INVALID_RECORD
    assert await pusher.push(b"x", compression_type=9) == ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    assert await pusher.push(gzip.compress(bytes(2 << 20)), compression_type=1) == ErrorCode.TELEMETRY_TOO_LARGE
    assert await pusher.push(b"", client_instance_id=bytes(16)) == ErrorCode.INVALID_REQUEST
    assert [await pusher.push(metric("a.x"), terminating=last) for last in (False, False, True)] == [0, ErrorCode.THROTTLING_QUOTA_EXCEEDED, 0]
    world.broker.change_image(client_metrics={})
    assert await pusher.push(metric("a.x")) == ErrorCode.UNKNOWN_SUBSCRIPTION_ID
    assert Pusher(world).wanted.requested_metrics == []


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "value", "kept"), [("SERIES_MAX", 700, 700), ("CLIENTS_MAX", 2, 2 * otlp.POINTS_MAX)])
async def test_limits_cut_pushes(world, monkeypatch, limit, value, kept):
    monkeypatch.setattr(store, limit, value)
    payload = gzip.compress(b"".join(metric(f"a.{number}") for number in range(otlp.POINTS_MAX + 1)))
    for _ in range(3):
        assert await Pusher(world).push(payload, compression_type=1) == 0
    assert (len(scraped(world)), scraped(world, "chronik_telemetry_pushes_cut_total")[0].value) == (kept, 3)


async def test_damaged_payloads_leave_the_page_readable(world):
    random, pusher, codes = Random(1), Pusher(world), set()
    for _ in range(200):
        payload = bytearray(metric("a.name", topic="orders"))
        payload[random.randrange(len(payload))] = random.randrange(256)
        codes.add(await pusher.push(bytes(payload), terminating=True))
        assert len(scraped(world)) <= 1
    assert codes == {0, ErrorCode.INVALID_RECORD}
