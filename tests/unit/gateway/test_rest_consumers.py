"""The consumers of the REST proxy, with aiokafka's own state of positions and no broker."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import httpx
import pytest
from aiokafka import AIOKafkaConsumer, TopicPartition

from gateway.node import Caller
from gateway.rest import consumers, instances
from gateway.rest.app import create_app
from gateway.rest.tunneled import TunneledConsumer
from tests.clock import LOOP_TURNS

INSTANCE, PLACE = "/consumers/g/instances/one", TopicPartition("t", 0)
CALLERS = {b"operator": Caller("token", "::1", True), b"namesake": Caller("token", "::1"), b"other": Caller("other", "::1")}


@pytest.fixture
async def proxy(monkeypatch):
    """An HTTP client of the operator, and the consumer of its instance."""
    started = []

    async def start(consumer):
        started.append(consumer)
        consumer.assign([PLACE])
        consumer.seek, consumer._closed = consumer._subscription.seek, True

    monkeypatch.setattr(TunneledConsumer, "start", start)
    node = SimpleNamespace(ask=lambda _: "", identify=lambda scope: CALLERS[dict(scope["headers"])[b"authorization"]])
    transport = httpx.ASGITransport(create_app(node))
    async with httpx.AsyncClient(transport=transport, base_url="http://proxy", headers={"authorization": "operator"}) as client:
        assert (await client.post("/consumers/g", json={"name": "one", "format": "json"})).status_code == 200
        yield client, started[0]


@pytest.mark.parametrize(
    ("headers", "code"), [({"authorization": "namesake"}, 40403), ({"authorization": "other"}, 40403), ({"origin": "null"}, 40301)]
)
async def test_only_its_owner_uses_an_instance(proxy, headers, code):
    client, _ = proxy
    for route in consumers.routes:
        if "{instance}" in route.path:
            response = await client.request(min(route.methods), route.path.format(group="g", instance="one"), headers=headers)
            assert response.json()["error_code"] == code
    assert (await client.delete(INSTANCE)).status_code == 204


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"user-agent": "Mozilla/5.0 Chrome/140", "accept": "application/vnd.kafka.json.v2+json"}, 403),
        ({"user-agent": "Mozilla/5.0 Chrome/140", "sec-fetch-site": "none", "sec-fetch-mode": "navigate"}, 403),
        ({"user-agent": "Mozilla/5.0 PowerShell/7", "host": "rebound.example"}, 403),
        ({"accept-language": "en", "host": "rebound.example"}, 403),
        ({"user-agent": "Mozilla/5.0 PowerShell/7"}, 200),
        ({"user-agent": "node", "accept-language": "*", "sec-fetch-mode": "cors"}, 200),
        ({"user-agent": "curl/8", "host": "other-name"}, 200),
    ],
)
async def test_a_browser_cannot_poll(proxy, headers, status):
    client, consumer = proxy
    consumer.getmany = AsyncMock(return_value={})
    await client.post(f"{INSTANCE}/positions", json={}, headers={"user-agent": "Mozilla/5.0 PowerShell/7"})
    await client.get(f"{INSTANCE}/assignments", headers=headers)
    assert (await client.get(f"{INSTANCE}/records", headers=headers)).status_code == status
    assert consumer.getmany.called == (status == 200)


@pytest.mark.parametrize(("values", "returned"), [((b"1", b"2"), 2), ((b"1", b"bad"), 1), ((b"bad", b"2"), 0), ((), 0)])
async def test_a_commit_covers_only_returned_records(proxy, monkeypatch, values, returned):
    client, consumer = proxy
    found = [SimpleNamespace(**PLACE._asdict(), offset=offset, key=None, value=value, headers=()) for offset, value in enumerate(values)]
    consumer.getmany = AsyncMock(return_value={PLACE: found})
    consumer.seek(PLACE, len(found))
    commits, rows = [], consumers._rows

    def commit():
        commits.append(consumer._subscription.subscription.assignment.all_consumed_offsets()[PLACE].offset)

    monkeypatch.setattr(consumers, "_rows", lambda *arguments: commit() or rows(*arguments))
    await client.get(f"{INSTANCE}/records")
    commit()
    assert commits == [0, returned]


async def test_a_failed_poll_moves_no_position(proxy, monkeypatch):
    _, consumer = proxy
    other = TopicPartition("t", 1)
    consumer.assign([PLACE, other])
    consumer.seek(PLACE, 3)
    consumer.seek(other, 5)

    async def getmany(_, timeout_ms, max_records):
        consumer.seek(PLACE, 4)
        if max_records == 1:
            return {PLACE: [SimpleNamespace(offset=3)]}
        consumer.seek(other, 9)
        raise UnicodeError

    monkeypatch.setattr(AIOKafkaConsumer, "getmany", getmany)
    with pytest.raises(UnicodeError):
        await consumer.getmany(timeout_ms=0, max_records=100)
    assert [await consumer.position(one) for one in (PLACE, other)] == [3, 5]


@pytest.mark.slow
async def test_a_deletion_makes_room_below_the_limit(proxy):
    client, _ = proxy
    statuses = [(await client.post("/consumers/g", json={})).status_code for _ in range(instances.INSTANCES_MAX)]
    assert statuses == [200] * (instances.INSTANCES_MAX - 1) + [429]
    await client.delete(INSTANCE)
    assert [(await client.post("/consumers/g", json={})).status_code for _ in range(2)] == [200, 429]


async def test_an_instance_expires_only_while_it_is_idle(skip_time, proxy, monkeypatch):
    client, consumer = proxy
    stopped = asyncio.Event()

    async def slow_poll(**_):
        skip_time(2 * instances.IDLE_S)
        for _ in range(LOOP_TURNS):
            await asyncio.sleep(0)
        return {}

    consumer.stop = AsyncMock(side_effect=stopped.set)
    consumer.getmany = slow_poll
    monkeypatch.setattr(instances, "REQUEST_S", 100 * instances.IDLE_S)
    polls = await asyncio.gather(*(client.get(f"{INSTANCE}/records") for _ in range(3)))
    assert [one.json() for one in polls] == [[], [], []] and not stopped.is_set()
    skip_time(instances.IDLE_S)
    await asyncio.wait_for(stopped.wait(), 30)
    assert (await client.get(f"{INSTANCE}/records")).json()["error_code"] == 40403
    assert (await client.post("/consumers/g", json={"name": "one"})).status_code == 200
