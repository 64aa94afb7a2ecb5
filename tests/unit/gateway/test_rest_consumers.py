"""The consumer instances of the REST proxy, with a mock in place of their consumers."""

import asyncio
import threading
from types import SimpleNamespace
from unittest.mock import create_autospec

import httpx
import pytest
from starlette.concurrency import run_in_threadpool

from chronik._kafka.client.consuming.assignment import Polled
from chronik._kafka.client.consuming.group_consumer import GroupConsumer
from chronik._kafka.records.reader import Record
from gateway.node import Caller
from gateway.rest import consumers, instances, produce_v2, threads
from gateway.rest.app import create_app
from gateway.rest.bodies import answer
from tests.support.clock import LOOP_TURNS

INSTANCE = "/consumers/g/instances/one"
CALLERS = {b"operator": Caller("token", "::1", True), b"namesake": Caller("token", "::1"), b"other": Caller("other", "::1")}


@pytest.fixture
async def proxy(monkeypatch):
    """An HTTP client of the operator, and the consumer of its instance."""
    consumer = create_autospec(GroupConsumer, instance=True)
    consumer.peek.return_value = []
    consumer.assignment.return_value = []
    monkeypatch.setattr(instances, "GroupConsumer", lambda *_: consumer)
    node = SimpleNamespace(ask=lambda _: "", client=lambda _: None, identify=lambda scope: CALLERS[dict(scope["headers"])[b"authorization"]])
    transport = httpx.ASGITransport(create_app(node))
    async with httpx.AsyncClient(transport=transport, base_url="http://proxy", headers={"authorization": "operator"}) as client:
        assert (await client.post("/consumers/g", json={"name": "one", "format": "json"})).status_code == 200
        yield client, consumer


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
    await client.post(f"{INSTANCE}/positions", json={}, headers={"user-agent": "Mozilla/5.0 PowerShell/7"})
    await client.get(f"{INSTANCE}/assignments", headers=headers)
    assert (await client.get(f"{INSTANCE}/records", headers=headers)).status_code == status
    assert consumer.peek.called == (status == 200)


@pytest.mark.parametrize(("values", "returned"), [((b"1", b"2"), 2), ((b"1", b"bad"), 1), ((b"bad", b"2"), 0), ((), 0)])
async def test_positions_move_only_past_returned_records(proxy, values, returned):
    client, consumer = proxy
    found = [Polled(("t", 0), Record(offset, 0, None, value)) for offset, value in enumerate(values)]
    consumer.peek.return_value = found
    await client.get(f"{INSTANCE}/records")
    assert [one for call in consumer.advance.call_args_list for one in call.args[0]] == found[:returned]


async def test_slow_requests_hold_up_neither_other_services_nor_other_callers(proxy, monkeypatch):
    client, _ = proxy
    released, waiting = threading.Event(), []

    def produce(request, *_):
        if request.user.unlimited:
            waiting.append(request)
            released.wait(60)
        return answer({})

    monkeypatch.setattr(produce_v2, "_produce", produce)
    slow = asyncio.gather(*(client.post("/topics/t", json={}) for _ in range(threads.CALLER_THREADS_MAX + 10)))
    try:
        while len(waiting) < threads.CALLER_THREADS_MAX:
            await asyncio.sleep(0.01)
        assert await run_in_threadpool(len, waiting) == await asyncio.to_thread(len, waiting) == threads.CALLER_THREADS_MAX
        assert (await client.post("/topics/t", json={}, headers={"authorization": "other"})).status_code == 200
        assert (await client.get(f"{INSTANCE}/records")).json() == []
        assert len(waiting) == threads.CALLER_THREADS_MAX
    finally:
        released.set()
    assert {one.status_code for one in await slow} == {200}


@pytest.mark.slow
async def test_a_deletion_makes_room_below_the_limit(proxy):
    client, _ = proxy
    statuses = [(await client.post("/consumers/g", json={})).status_code for _ in range(instances.INSTANCES_MAX)]
    assert statuses == [200] * (instances.INSTANCES_MAX - 1) + [429]
    await client.delete(INSTANCE)
    assert [(await client.post("/consumers/g", json={})).status_code for _ in range(2)] == [200, 429]


async def test_an_instance_expires_only_while_it_is_idle(skip_time, proxy):
    client, consumer = proxy
    loop, stopped = asyncio.get_running_loop(), asyncio.Event()

    async def pass_time():
        skip_time(2 * instances.IDLE_S)
        for _ in range(LOOP_TURNS):
            await asyncio.sleep(0)
        return []

    consumer.close.side_effect = lambda: loop.call_soon_threadsafe(stopped.set)
    consumer.peek.side_effect = lambda *_: asyncio.run_coroutine_threadsafe(pass_time(), loop).result()
    polls = await asyncio.gather(*(client.get(f"{INSTANCE}/records") for _ in range(3)))
    assert [one.json() for one in polls] == [[], [], []] and not stopped.is_set()
    skip_time(instances.IDLE_S)
    await asyncio.wait_for(stopped.wait(), 30)
    assert (await client.get(f"{INSTANCE}/records")).json()["error_code"] == 40403
    assert (await client.post("/consumers/g", json={"name": "one"})).status_code == 200
