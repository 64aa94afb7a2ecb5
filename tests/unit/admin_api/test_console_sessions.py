"""When a login to the console ends."""

from unittest.mock import AsyncMock

import pytest

from admin_api import console_sessions
from admin_api.access import Caller
from admin_api.console_sessions import SESSIONS_MAX, Sessions
from broker.refused import Refused

pytestmark = pytest.mark.area("gateway")

SCOPE = {"headers": []}


@pytest.fixture
def gate():
    return AsyncMock(**{"identify.side_effect": lambda scope: Caller(scope["headers"][-1][1].decode(), "")})


async def test_a_session_ends_with_its_password_but_not_when_that_cannot_be_checked(gate, monkeypatch):
    monkeypatch.setattr(console_sessions, "RECHECK_S", 0)
    sessions = Sessions(gate)
    secret = await sessions.open(SCOPE, b"ann")
    gate.identify.side_effect = [Refused("no_leader", "", ""), Caller("ann", ""), Refused("unauthorized", "", "")]
    with pytest.raises(Refused):
        await sessions.find(SCOPE, secret)
    assert [await sessions.find(SCOPE, secret) for _ in range(3)] == [Caller("ann", ""), None, None]


async def test_a_session_ends_with_its_lifetime_but_not_through_the_logins_of_another_user(gate, monkeypatch):
    sessions = Sessions(gate)
    secret = await sessions.open(SCOPE, b"ann")
    for _ in range(SESSIONS_MAX):
        await sessions.open(SCOPE, b"bob")
    assert await sessions.find(SCOPE, secret)
    monkeypatch.setattr(console_sessions, "LIFETIME_S", 0)
    assert await sessions.find(SCOPE, secret) is None
