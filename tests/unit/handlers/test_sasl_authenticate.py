"""SaslHandshake (key 17) and SaslAuthenticate (key 36): what a client may send before and after its login."""

from __future__ import annotations

import asyncio
import struct
from typing import Any

import pytest

from broker.config import ListenerConfig
from broker.network.request import Request
from broker.serving.authentication import FRAME_BYTES_MAX
from broker.serving.mechanisms import plain
from broker.settings import broker_settings
from chronik._kafka.client.connection.login import Login, ScramClient
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from chronik._kafka.protocol._generated.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from chronik._kafka.protocol._generated.sasl_authenticate import SaslAuthenticateRequest
from chronik._kafka.protocol._generated.sasl_handshake import SaslHandshakeRequest
from chronik._kafka.security.credentials import PLAIN, SHA_256, SHA_512, new_credential
from tests.support.conditions import until
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.logins import ANN, REQUIRED, authenticate, handshake, log_in, works, world


@pytest.mark.parametrize("mechanism", [SHA_256, SHA_512, PLAIN])
async def test_a_client_may_do_everything_after_its_login(mechanism: str) -> None:
    client = world().client()
    assert client.call(ApiVersionsRequest(), ApiVersionsResponse, 0).error_code == 0
    answer = await log_in(client, Login("ann", "secret", mechanism))
    assert (answer.error_code, answer.error_message, answer.session_lifetime_ms) == (0, None, 0)
    assert client.call(DescribeClusterRequest(), DescribeClusterResponse, 0).error_code == 0
    assert handshake(client, mechanism).error_code == ErrorCode.ILLEGAL_SASL_STATE
    assert (await authenticate(client, b"x")).error_code == ErrorCode.ILLEGAL_SASL_STATE
    assert works(client)


async def test_other_requests_before_the_login_close_the_connection(caplog: pytest.LogCaptureFixture) -> None:
    world_ = world()
    assert not works(world_.client())
    assert "DescribeCluster, but must log in first" in caplog.text
    client = world_.client()
    handshake(client, SHA_256)
    assert not works(client)
    large = world_.client()
    large.feed(struct.pack(">ihh", FRAME_BYTES_MAX + 1, 18, 0) + bytes(20))
    assert large.transport.closing, "the size is limited before anything is stored"


@pytest.mark.parametrize(("user", "password"), [("ann", "wrong"), ("nobody", "secret")])
@pytest.mark.parametrize(
    ("mechanism", "text"),
    [
        (SHA_256, "Authentication failed during authentication due to invalid credentials with SASL mechanism SCRAM-SHA-256"),
        (PLAIN, "Authentication failed: Invalid username or password"),
    ],
)
async def test_a_wrong_password_and_an_unknown_user_get_the_same_answer(user: str, password: str, mechanism: str, text: str) -> None:
    world_ = world()
    client = world_.client()
    answer = await log_in(client, Login(user, password, mechanism))
    assert (answer.error_code, answer.error_message, answer.auth_bytes) == (ErrorCode.SASL_AUTHENTICATION_FAILED, text, b"")
    assert client.transport.closing
    assert (world_.stats.logins, world_.stats.logins_failed) == (0, 1)


def test_a_mechanism_that_is_not_enabled_is_refused_with_those_that_are() -> None:
    client = world({"sasl.enabled.mechanisms": "SCRAM-SHA-512"}).client()
    answer = handshake(client, PLAIN)
    assert (answer.error_code, answer.mechanisms) == (ErrorCode.UNSUPPORTED_SASL_MECHANISM, [SHA_512])
    assert client.transport.closing


async def test_after_handshake_0_the_messages_have_no_headers() -> None:
    world_ = world()

    async def exchange(client: Client, token: bytes) -> bytes:
        client.feed(struct.pack(">i", len(token)) + token)
        found: list[bytes] = []
        await until(lambda: found.extend(client.answers()) or found or client.transport.closing, "an answer")
        return found[0] if found else b"closed"

    client = world_.client()
    assert handshake(client, SHA_256, version=0).error_code == 0
    scram = ScramClient(Login("ann", "secret", SHA_256))
    scram.check(await exchange(client, scram.last(await exchange(client, scram.first()))))
    assert works(client)
    world_.broker.change_image(users={"a": {SHA_256: new_credential(SHA_256, "b", b"s")}})
    short = world_.client()
    handshake(short, PLAIN, version=0)
    assert await exchange(short, b"\0a\0b") == b""
    assert works(short)
    wrong = world_.client()
    handshake(wrong, PLAIN, version=0)
    assert await exchange(wrong, b"\0a\0c") == b"closed"


async def test_without_the_setting_a_login_is_possible_but_not_needed() -> None:
    world_ = world({"connection.failed.authentication.delay.ms": "0"})
    assert works(world_.client())
    client = world_.client()
    assert (await log_in(client, Login("ann", "secret"))).error_code == 0
    assert works(client)
    wrong = world_.client()
    assert (await log_in(wrong, Login("ann", "wrong"))).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert wrong.transport.closing


async def test_settings_and_deleted_users_apply_to_open_connections(caplog: pytest.LogCaptureFixture) -> None:
    world_ = world({})
    ann, bob, anybody = world_.client(), world_.client(), world_.client()
    await log_in(ann, Login("ann", "secret"))
    await log_in(bob, Login("bob", "secret"))
    assert works(anybody)
    before = world_.broker.image
    world_.broker.settings = broker_settings(REQUIRED)
    world_.broker.change_image(users={"bob": ANN})
    world_.services.authentication.changed(before, world_.broker.image)
    assert ann.transport.closing, "the user was deleted"
    assert "closed: user 'ann' was deleted" in caplog.text
    assert works(bob)
    assert not works(anybody), "it must log in now"
    assert "PLAIN sends passwords in clear text" in caplog.text


async def test_a_session_ends_unless_the_client_logs_in_again(caplog: pytest.LogCaptureFixture) -> None:
    world_ = world(REQUIRED | {"connections.max.reauth.ms": "60000"})
    ann, other, late = world_.client(), world_.client(), world_.client()
    for client in (ann, other, late):
        answer = await log_in(client, Login("ann", "secret"))
        assert answer.session_lifetime_ms == 60_000
    world_.clock.advance(50_000)
    assert (await log_in(ann, Login("ann", "secret"))).error_code == 0
    answer = await log_in(other, Login("bob", "secret"))
    assert "Cannot change principals during re-authentication" in (answer.error_message or "")
    world_.clock.advance(12_000)
    assert works(ann)
    assert not works(late)
    assert "the session of 'ann' has ended with connections.max.reauth.ms" in caplog.text


async def test_the_log_names_a_password_for_another_mechanism(caplog: pytest.LogCaptureFixture) -> None:
    found = world()
    found.broker.change_image(users={"ann": {SHA_256: ANN[SHA_256]}})
    assert (await log_in(found.client(), Login("ann", "secret"))).error_code
    assert "'ann' has no password for SCRAM-SHA-512" in caplog.text


async def test_a_login_does_not_wait_for_administrative_requests():
    client = world().client()
    turns = client.connection.administrative.turns
    turns.full = turns._scheduled = True  # it rests, for as long as this test runs
    client.send(18, 3, ApiVersionsRequest(client_software_name="a", client_software_version="1").encode(3))
    assert len(client.answers()) == 1
    assert not (await log_in(client, Login("ann", "secret"))).error_code
    assert turns.full and not client.connection.administrative.spent_ns


async def test_waiting_hashes_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plain, "WAITING_MAX", 0)
    client = world().client()
    handshake(client, PLAIN)
    request: Any = SaslAuthenticateRequest(auth_bytes=b"\0ann\0secret")
    client.send(36, 2, request.encode(2))
    await until(lambda: client.transport.closing, "the end of the connection")
    assert client.answers() == [], "an error would be final for the client; now it tries again"


async def test_a_known_password_needs_no_hash_and_no_place_in_the_queue(monkeypatch):
    found = world()
    assert not (await log_in(found.client(), Login("ann", "secret", PLAIN))).error_code
    monkeypatch.setattr(plain, "WAITING_MAX", 0)
    assert not (await log_in(found.client(), Login("ann", "secret", PLAIN))).error_code


async def test_a_known_password_admits_no_other_and_ends_with_its_credential():
    found = world({"connection.failed.authentication.delay.ms": "0"})

    async def admits(user, password):
        return not (await log_in(found.client(), Login(user, password, PLAIN))).error_code

    assert await admits("ann", "secret")
    assert not await admits("ann", "other") and not await admits("nobody", "secret")
    found.broker.change_image(users={"ann": {SHA_512: new_credential(SHA_512, "new", b"salt")}})
    assert not await admits("ann", "secret") and await admits("ann", "new")
    found.broker.change_image(users={})
    assert not await admits("ann", "new")


@pytest.mark.parametrize("after", [{}, {"ann": {SHA_512: new_credential(SHA_512, "new", b"salt")}}])
async def test_a_login_that_began_before_a_new_password_fails(after: Any) -> None:
    world_ = world()
    client = world_.client()
    handshake(client, SHA_512)
    scram = ScramClient(Login("ann", "secret"))
    last = scram.last((await authenticate(client, scram.first())).auth_bytes)
    world_.broker.change_image(users=after)
    assert (await authenticate(client, last)).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED


async def test_a_new_password_counts_while_the_old_one_is_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    world_ = world()
    loop = asyncio.get_running_loop()

    def change(*_: Any) -> bool:
        users = {"ann": {SHA_512: new_credential(SHA_512, "new", b"salt")}}
        asyncio.run_coroutine_threadsafe(asyncio.to_thread(world_.broker.change_image, users=users), loop).result()
        return True

    monkeypatch.setattr(plain, "is_password", change)
    assert (await log_in(world_.client(), Login("ann", "secret", PLAIN))).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED


async def test_a_failed_login_ends_the_connection_although_an_earlier_answer_is_awaited() -> None:
    """Otherwise a client could try password after password behind a request that waits."""
    world_ = world({"connection.failed.authentication.delay.ms": "0"})
    client = world_.client()
    client.connection.slots.append(Request(client.connection, world_.dispatcher.routes[1], 4, 0, b""))
    client.send(17, 1, SaslHandshakeRequest(mechanism=PLAIN).encode(1))
    client.send(36, 2, SaslAuthenticateRequest(auth_bytes=b"\0ann\0wrong").encode(2))
    client.send(36, 2, SaslAuthenticateRequest(auth_bytes=b"\0ann\0secret").encode(2))
    first = client.connection.slots[-1]
    await until(lambda: first.done, "the answer to the first attempt")
    client.answers()
    assert world_.dispatcher.routes[36].stats.requests == 1


async def test_passwords_of_clients_that_have_gone_are_not_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[Any] = []
    monkeypatch.setattr(plain, "is_password", lambda *_: checked.append(1))
    world_ = world()
    client = world_.client()
    handshake(client, PLAIN)
    client.send(36, 2, SaslAuthenticateRequest(auth_bytes=b"\0ann\0secret").encode(2))
    client.connection.connection_lost(None)
    await until(lambda: world_.stats.logins_failed, "the end of the login")
    assert not checked


def test_a_fetch_that_waits_gets_no_records_once_a_login_is_required() -> None:
    world_ = world({})
    client, idle = world_.client(), world_.client()
    client.connection.slots.append(Request(client.connection, world_.dispatcher.routes[1], 4, 0, b""))
    world_.broker.settings = broker_settings(REQUIRED)
    world_.services.authentication.changed(world_.broker.image, world_.broker.image)
    assert (client.transport.closing, idle.transport.closing) == (True, False)


async def test_a_user_of_a_listener_has_its_lifetime_and_outlives_those_of_the_cluster() -> None:
    found = world()
    own, stored = found.client(), found.client("ann")
    own.connection.via = ListenerConfig("OUT", mechanisms=(PLAIN,), plain_users={"cat": "own"}, lifetimes_ms={PLAIN: 5_000})
    assert (await log_in(own, Login("cat", "own", PLAIN))).session_lifetime_ms == 5_000
    old = found.broker.image
    found.broker.change_image(users={})
    found.services.authentication.changed(old, found.broker.image)
    assert (own.transport.closing, stored.transport.closing) == (False, True)
