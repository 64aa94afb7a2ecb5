"""The messages and sessions of OAUTHBEARER."""

from dataclasses import replace
from random import Random

import pytest

from broker.config import ListenerConfig
from broker.security.mechanism import LoginError
from broker.serving.mechanisms.oauthbearer import parse_message
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.sasl_authenticate import SaslAuthenticateRequest
from chronik._kafka.security.credentials import OAUTHBEARER
from tests.support.conditions import until
from tests.support.issuer import LocalIssuer
from tests.unit.handlers.logins import authenticate, handshake, works, world


@pytest.fixture(scope="module")
def issuer():
    with LocalIssuer() as running:
        yield running


def begin(found, config):
    client = found.client()
    client.connection.via = ListenerConfig("SSO", mechanisms=(OAUTHBEARER,), issuer=config)
    assert handshake(client, OAUTHBEARER).error_code == 0
    return client


def message(token, other=""):
    return f"n,{other and 'a=' + other},\x01host=h\x01auth=Bearer {token}\x01trace=1\x01\x01".encode()


def test_random_messages():
    rng = Random(1)
    for _ in range(200):
        user, token = "".join(rng.choices("aé,=2C", k=rng.randrange(8))), rng.randbytes(9).hex()
        whole = message(token, user.replace("=", "=3D").replace(",", "=2C"))
        assert parse_message(whole) == (user, token)
        with pytest.raises(LoginError):
            parse_message(whole[: rng.randrange(len(whole))])


async def test_a_session_ends_with_its_token(issuer):
    found = world()
    renewing, late = begin(found, issuer.config), begin(found, issuer.config)
    for client in (renewing, late):
        assert 3_000_000 < (await authenticate(client, message(issuer.token("sam"), "sam"))).session_lifetime_ms <= 3_600_000
        assert works(client)
    handshake(renewing, OAUTHBEARER)
    await authenticate(renewing, message(issuer.token("sam", exp=10**11)))
    found.clock.advance(3_602_000)
    assert (works(renewing), works(late)) == (True, False)


async def test_a_refusal_takes_two_rounds_and_allows_no_second_attempt(issuer):
    found = world()
    client = begin(found, issuer.config)
    first = await authenticate(client, message(issuer.token("unsigned")))
    assert (first.error_code, first.auth_bytes) == (0, b'{"status":"invalid_token"}')
    assert (await authenticate(client, message(issuer.token("ann")))).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert (client.transport.closing, found.stats.logins_failed) == (True, 1)
    client = begin(found, issuer.config)
    await authenticate(client, message(issuer.token("expired")))
    assert not works(client)
    assert "authorization id" in (await authenticate(begin(found, issuer.config), message(issuer.token("ann"), "bob"))).error_message


async def test_without_keys_the_client_gets_no_final_error(issuer, tmp_path):
    client = begin(world(), replace(issuer.config, jwks_url=(tmp_path / "missing").as_uri()))
    client.send(36, 2, SaslAuthenticateRequest(auth_bytes=message(issuer.token("ann"))).encode(2))
    await until(lambda: client.transport.closing, "the end of the connection")
    assert client.answers() == []
    assert handshake(world({}).client(), OAUTHBEARER).error_code == ErrorCode.UNSUPPORTED_SASL_MECHANISM
