"""Hostile requests: they can be encoded, are reproducible by seed, and do not touch the honest client."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from chronik._kafka.protocol.errors import ProtocolError
from tests.fuzz.sessions import Attack, Session
from tests.fuzz.typed import SERVED, typed
from tests.fuzz.values import BEYOND, HONEST, STABLE, Known
from tests.support.examples import examples

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.parametrize("key", SERVED)
def test_every_request_can_be_encoded_and_decoded(key: int) -> None:
    rng = Random(key)
    for wildness in (0, 0.1, 0.6) * examples(10):
        request = typed(rng, Known(), key, wildness)
        data = request.message.encode(request.version)
        if len(data) >= 1 << 20:
            continue
        try:
            _, end = type(request.message).decode(data, 0, request.version)
        except ProtocolError as refused:
            assert f"a string of {len(BEYOND)} bytes" in str(refused)
        else:
            assert end == len(data)


def test_a_session_is_reproducible_by_seed_and_number() -> None:
    def sent(seed: int, number: int) -> list[bytes]:
        return [request.frame(0) for request in Session(seed, number, {}).requests()]

    assert sent(1, 7) == sent(1, 7) != sent(1, 8)
    assert sent(1, 7) != sent(2, 7)


def named(value: Any) -> set[str]:
    """All texts in a request."""
    if isinstance(value, str):
        return {value}
    if isinstance(value, list):
        return set().union(*map(named, value[:10]))
    return set().union(*(named(getattr(value, name)) for name in getattr(type(value), "__slots__", ())))


@pytest.mark.slow
@pytest.mark.parametrize("key", [0, 19, 20, 21, 33, 37, 43, 44, 45])
def test_destructive_requests_do_not_name_the_honest_clients_topics(key: int) -> None:
    rng = Random(key)
    for _ in range(200):
        texts = named(typed(rng, Known(), key, 0.1).message)
        assert HONEST not in texts
        assert key in (0, 21) or not texts.intersection(STABLE)


def test_the_session_of_a_port_is_the_last_one() -> None:
    attack = Attack([9092], 1, {})
    attack.sessions.extend([(5000, 1), (5001, 2), (5000, 3)])
    assert [attack.session_of(port) for port in (5000, 5001, 5002)] == [3, 2, -1]
