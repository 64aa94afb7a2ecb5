"""Wrong requests to the live feed are refused before anything is read. Failures of brokers lose no record."""

from __future__ import annotations

import asyncio
import json
from typing import Any
from unittest.mock import MagicMock

import pytest

from chronik._formats.json_records import from_json
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.errors import ErrorCode
from gateway.live.session import CLOSE_LATER, Session, parse_subscription


@pytest.mark.parametrize(
    "change",
    [
        {"topics": []},
        {"topics": "orders"},
        {"topics": [1]},
        {"topics": ["\ud800"]},
        {"topics": ["a"] * 101},
        {"filter": 1},
        {"max_per_second": -1},
        {"max_per_second": 10**400},
        {"max_per_second": 1.5},
        {"from": None},
        {"from": "9999999999999d"},
        {"from": {"orders": 1}},
        {"from": {"orders-0": 1 << 63}},
        {"from": {"orders-0": True}},
        {"from": {"orders-x": 1}},
    ],
)
def test_wrong_subscriptions_are_refused(change: dict[str, Any]) -> None:
    with pytest.raises((ValueError, OverflowError)):
        parse_subscription({"topics": ["orders"], **change})


def test_positions_and_times_are_understood() -> None:
    assert parse_subscription({"topics": ["a-b", "a-b"], "from": {"a-b-3": 7}}).start == {("a-b", 3): 7}
    found = parse_subscription({"topics": ["a"], "from": "2026-12-17T09:30Z", "max_per_second": 5})
    assert (found.topics, found.start, found.per_second) == (("a",), 1_797_499_800_000, 5)


@pytest.mark.parametrize(
    "row", [1, {"value": "\ud800"}, {"timestamp": float("inf")}, {"timestamp": 1 << 70}, {"value_base64": "?"}, {"headers": [{}]}]
)
def test_wrong_records_are_refused(row: Any) -> None:
    with pytest.raises(ValueError, match="as in"):
        from_json(row, 0)


async def exchange(requests: list[object], count: int) -> list[Any]:
    """The first `count` events that a session sends."""
    received, sent = asyncio.Queue[Any](), asyncio.Queue[Any]()
    for request in requests:
        received.put_nowait({"type": "websocket.receive", "text": json.dumps(request)})
    task = asyncio.ensure_future(Session(received.get, sent.put, MagicMock(needs_login=False), None).run())  # type: ignore[arg-type]
    found = [await sent.get() for _ in range(count)]
    received.put_nowait({"type": "websocket.disconnect"})
    await task
    return found


async def test_a_partition_that_has_moved_is_no_error_of_the_client(monkeypatch: pytest.MonkeyPatch) -> None:
    def messages() -> Any:
        yield {"type": "records"}
        raise RefusedError("a-0", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)

    monkeypatch.setattr("gateway.live.session.Feed", lambda *_: MagicMock(messages=messages))
    assert (await exchange([{"type": "subscribe", "topics": ["a"]}], 2))[1].get("code") == CLOSE_LATER
