"""Delegation tokens (keys 38-41), and logins with them."""

from dataclasses import replace

import pytest

from broker.metadata.builder import image_records
from broker.metadata.operations.users import AlterCredentials
from broker.metadata.records import CredentialChanged, encode_records
from broker.security.delegation import SECRET_KEY
from broker.settings import broker_settings
from chronik._kafka.errors import ErrorCode
from chronik._kafka.security.acls import Operation, Resource
from chronik._kafka.security.credentials import PLAIN, SHA_256, SHA_512
from tests.unit.handlers.logins import ANN, works
from tests.unit.handlers.rights import allow
from tests.unit.handlers.token_world import CREATE, DESCRIBE, EXPIRE, RENEW, SETTINGS, TokenWorld

BOB = [{"principal_type": "User", "principal_name": "bob"}]


@pytest.fixture
def world():
    return TokenWorld()


@pytest.mark.parametrize("mechanism", [SHA_256, SHA_512])
async def test_a_token_logs_in_as_its_owner_but_manages_no_tokens(world, mechanism):
    token = await world.ask(CREATE)
    job = await world.job(token, mechanism)
    assert job.connection.session.user == "ann"
    for key in (CREATE, RENEW, EXPIRE, DESCRIBE):
        for client in (job, world.client()):
            assert (await world.ask(key, client=client)).error_code == ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED
    assert token.hmac not in encode_records(image_records(world.broker.image))
    assert (await world.job(token, mechanism, delegated=False)).transport.closing
    assert (await world.job(token, PLAIN)).transport.closing
    assert (await world.job(token.replaced("hmac", b"wrong"))).transport.closing


async def test_renewal_has_limits_and_sessions_end(world):
    token = await world.ask(CREATE, renewers=BOB, max_lifetime_ms=15_000)
    for after_ms, expected_ms in ((1_000, 11_000), (8_000, 15_000)):
        world.clock.advance(after_ms)
        renewed = await world.ask(RENEW, "bob", hmac=token.hmac, renew_period_ms=2**63 - 1)
        assert renewed.expiry_timestamp_ms == token.issue_timestamp_ms + expected_ms
    job = await world.job(token)
    assert works(job)
    world.clock.advance(7_000)
    assert not works(job)
    assert (await world.job(token)).transport.closing
    assert (await world.ask(RENEW, hmac=token.hmac)).error_code == ErrorCode.DELEGATION_TOKEN_EXPIRED
    assert await world.seen("ann") == []
    newer = await world.ask(CREATE)
    assert list(world.broker.image.tokens) == [newer.token_id]


@pytest.mark.parametrize("period_ms", [-1, 1_000])
async def test_early_expiry_reaches_open_sessions(world, period_ms):
    token = await world.ask(CREATE)
    job = await world.job(token)
    assert (await world.ask(EXPIRE, "eve", hmac=token.hmac)).error_code == ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH
    assert (await world.ask(EXPIRE, hmac=b"other")).error_code == ErrorCode.DELEGATION_TOKEN_NOT_FOUND
    assert works(job)
    await world.ask(EXPIRE, hmac=token.hmac, expiry_time_period_ms=period_ms)
    world.clock.advance(2_000)
    assert job.transport.closing or not works(job)


async def test_tokens_end_with_their_user_and_with_the_secret(world):
    world.broker.change_image(users={"ann": ANN})
    job, other = await world.job(await world.ask(CREATE)), await world.ask(CREATE, "bob")
    for mechanism in ANN:
        assert works(job)
        await world.submit(AlterCredentials((CredentialChanged("ann", mechanism),)))
    assert job.transport.closing
    assert works(await world.job(other))
    for secret in ("new", ""):
        world.broker.settings = broker_settings(SETTINGS | {SECRET_KEY: secret})
        assert (await world.job(other)).transport.closing
    assert (await world.ask(CREATE)).error_code == ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED


async def test_tokens_of_others_need_rights(world):
    world.enforce(allow(Operation.CREATE_TOKENS, Resource.USER, "User:cat"))
    for_cat = {"owner_principal_type": "User", "owner_principal_name": "cat", "renewers": BOB}
    assert (await world.ask(CREATE, "eve", **for_cat)).error_code == ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED
    token = await world.ask(CREATE, **for_cat)
    assert (await world.job(token)).connection.session.user == "cat"
    world.enforce(
        allow(Operation.DESCRIBE_TOKENS, Resource.USER, "User:cat", "dan"),
        allow(Operation.DESCRIBE, Resource.DELEGATION_TOKEN, token.token_id, "fay"),
    )
    for user in ("ann", "bob", "cat", "dan", "fay", "admin"):
        assert await world.seen(user) == await world.seen(user, BOB) == [token.hmac]
    assert await world.seen("eve") == await world.seen("ann", []) == []


async def test_refusals(world, monkeypatch):
    brokers = world.broker.image.brokers
    world.broker.change_image(brokers={**brokers, 2: replace(brokers[2], feature_level=5)})
    assert (await world.ask(CREATE)).error_code == ErrorCode.UNSUPPORTED_VERSION
    world.broker.change_image(brokers=brokers)
    assert (await world.ask(CREATE, renewers=[BOB[0] | {"principal_type": "Group"}])).error_code == ErrorCode.INVALID_PRINCIPAL_TYPE
    assert (await world.ask(CREATE, renewers=BOB * 21)).error_code == ErrorCode.INVALID_REQUEST
    monkeypatch.setattr("broker.metadata.operations.tokens.TOKENS_PER_REQUESTER_MAX", 1)
    assert [(await world.ask(CREATE, user)).error_code for user in ("ann", "ann", "bob")] == [0, ErrorCode.POLICY_VIOLATION, 0]


async def test_a_clock_that_is_ahead_removes_no_token_and_issues_none_that_outlasts_it(world):
    token = await world.ask(CREATE)
    world.ahead_ms = 365 * 86_400_000
    from_the_future = await world.ask(CREATE)
    world.ahead_ms = 0
    assert works(await world.job(token))
    assert (await world.job(from_the_future)).transport.closing
