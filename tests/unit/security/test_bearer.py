"""Bearer tokens, and the keys of their issuer."""

import asyncio
import json
import time
import warnings
from dataclasses import replace
from random import Random

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from broker.io.bearer_tokens import BearerVerifier
from broker.security.bearer import LIFETIME_MS_MAX, check_token, parse_keys
from broker.security.mechanism import LoginError, LoginUnavailableError
from broker.settings.issuers import issuer_of
from tests.support.certificates import make_authority, make_certificate, make_pkcs12
from tests.support.issuer import FLAWS, LocalIssuer
from wal.troubles import Troubles


@pytest.fixture(scope="module")
def issuer():
    with LocalIssuer() as running:
        yield running


def check(issuer, token, keys=None, **settings):
    return check_token(token, replace(issuer.config, **settings), parse_keys(json.dumps(keys or issuer.keys()).encode()), int(time.time() * 1000))


def test_user_and_lifetime(issuer):
    assert check(issuer, issuer.token("ann", aud=["shop", "kafka"], exp=10**30))[:3] == ("ann", "issuer", LIFETIME_MS_MAX)
    assert check(issuer, issuer.token("17", name="bob"), user_claim="name").user == "bob"
    assert 0 < check(issuer, issuer.token("ann", iat=1, exp=time.time() - 60), skew_s=600).lifetime_ms < 570_000


def test_a_check_uses_nothing_that_pyjwt_will_remove(issuer):
    token = issuer.token("ann")
    with warnings.catch_warnings(action="error"):
        assert check(issuer, token).user == "ann"


def test_flawed_tokens_are_refused(issuer):
    tokens = [issuer.token(user) for user in (*FLAWS, "", " ", "*", "ANONYMOUS", "a\nb", "x" * 256, 7)]
    tokens += [issuer.token("ann", **{claim: None}) for claim in ("exp", "iat", "iss", "aud", "sub")]
    tokens += [issuer.token("ann", exp=value) for value in ("soon", [], float("inf"), float("nan"))]
    tokens += [issuer.token("ann", nbf=time.time() + 600), jwt.encode(issuer.claims("ann"), "s" * 32, "HS256")]
    rng, good = Random(1), issuer.token("ann")
    for position in rng.sample(range(len(good) - 2), 200):
        tokens += [good[:position], good[:position] + rng.choice(".é\ud800{") * 2 + good[position + 1 :]]
    for token in tokens:
        with pytest.raises(LoginError):
            check(issuer, token)


def test_claims_are_judged_as_by_kafka(issuer):
    now = int(time.time())
    assert check(issuer, issuer.token(" ann ", iat=now + 600, exp=now + 900)).user == "ann"
    for name in ("other", None):
        assert check(issuer, issuer.token("ann", iss=name), name="").user == "ann"
    for claims in ({"exp": str(now + 600)}, {"iat": "1"}, {"iat": -1}, {"nbf": True}, {"iat": now + 900, "exp": now + 600}):
        with pytest.raises(LoginError, match="not a number of seconds"):
            check(issuer, issuer.token("ann", **claims))
    with pytest.raises(LoginError, match="crit"):
        check(issuer, jwt.encode(issuer.claims("ann"), issuer.key, "RS256", {"crit": ["x"], "x": 1}))
    with pytest.raises(LoginError, match="has expired"):
        check(issuer, issuer.token("expired"))


def test_a_token_without_kid_may_fit_any_key(issuer):
    keys = [ec.generate_private_key(curve) for curve in (ec.SECP384R1(), ec.SECP256R1(), ec.SECP256R1())]
    entries = [jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True) for key in keys]
    assert check(issuer, jwt.encode(issuer.claims("ann"), keys[2], "ES256"), {"keys": entries}).user == "ann"


def test_kinds_of_keys(issuer):
    for algorithm, key in (
        ("PS384", issuer.key),
        ("ES256", ec.generate_private_key(ec.SECP256R1())),
        ("EdDSA", ed25519.Ed25519PrivateKey.generate()),
    ):
        entry = jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True)
        assert check(issuer, jwt.encode(issuer.claims("ann"), key, algorithm), {"keys": [None, entry]}).user == "ann"
    weak = jwt.algorithms.RSAAlgorithm.to_jwk(rsa.generate_private_key(65537, 1024).public_key(), as_dict=True)
    unusable = [weak, entry | {"use": "enc"}, entry | {"alg": "HS256"}, {"kty": "oct", "k": "AAAA"}, {"kty": "RSA", "n": 1, "e": []}, "x"]
    assert parse_keys(json.dumps({"keys": unusable}).encode()) == []


async def test_a_new_key_is_loaded_and_the_old_one_ends(issuer):
    verifier, old = BearerVerifier(replace(issuer.config, backoff_ms=0)), issuer.token("ann")
    await verifier.verify(old)
    issuer.rotate()
    assert (await verifier.verify(issuer.token("bob"))).user == "bob"
    with pytest.raises(LoginError, match="no key"):
        await verifier.verify(old)


async def test_wrong_tokens_do_not_flood_the_issuer(issuer):
    verifier, before, token = BearerVerifier(replace(issuer.config, backoff_ms=600_000)), issuer.loads, issuer.token("forged")
    for _ in range(3):
        results = await asyncio.gather(*(verifier.verify(token) for _ in range(10)), return_exceptions=True)
        assert all(isinstance(one, LoginError) for one in results)
    assert issuer.loads == before + 1


async def test_keys_outlast_a_broken_source_but_not_their_removal(issuer, tmp_path, caplog):
    file, token = tmp_path / "my keys.json", issuer.token("ann")
    troubles = Troubles()
    verifier = BearerVerifier(replace(issuer.config, jwks_url=file.as_uri(), refresh_ms=0, backoff_ms=0, backoff_ms_max=0), troubles)
    with pytest.raises(LoginUnavailableError):
        await verifier.verify(token)
    assert "nobody can log in" in str(troubles.shown())
    file.write_text(json.dumps(issuer.keys()), "utf-16")
    await verifier.verify(token)
    assert not troubles.shown()
    file.write_text('{"keys": []}')
    with pytest.raises(LoginError, match="no key"):
        await verifier.verify(token)
    for text in (json.dumps(issuer.keys()), "<html>"):
        file.write_text(text)
        assert (await verifier.verify(token)).user == "ann"
    assert "the last keys stay in use" in caplog.text


async def test_https_needs_a_trusted_certificate_and_is_not_redirected(tmp_path):
    authority = make_authority(tmp_path)
    make_certificate(authority, "node")
    with LocalIssuer(tmp_path / "node.pem") as issuer:
        trusting = replace(issuer.config, ca_file=str(authority))
        assert (await BearerVerifier(trusting).verify(issuer.token("ann"))).user == "ann"
        issuer.status = 302
        for config in (issuer.config, trusting):
            with pytest.raises(LoginUnavailableError):
                await BearerVerifier(config).verify(issuer.token("ann"))
        assert issuer.loads == 2


async def test_the_trust_store_of_the_jaas_entry_may_be_pkcs12(tmp_path):
    authority = make_authority(tmp_path)
    options = f'ssl.truststore.location="{make_pkcs12(authority, "hush", "-nokeys")}" ssl.truststore.password="hush"'

    async def log_in(host):
        with LocalIssuer(make_certificate(authority, "node", host)[0]) as issuer:
            config = issuer_of(issuer.settings | {"sasl.jaas.config": f"OAuthBearerLoginModule required {options};"}, "", print)
            assert "hush" not in repr(config)
            return await BearerVerifier(config).verify(issuer.token("ann"))

    assert (await log_in("IP:127.0.0.1")).user == "ann"
    with pytest.raises(LoginUnavailableError):
        await log_in("DNS:other")


@pytest.mark.parametrize(("claim", "expected"), [("aud", "kafka"), ("iss", "test-issuer")])
def test_the_reason_names_both_values(issuer, claim, expected):
    with pytest.raises(LoginError, match=f"{claim} is 'account', but this node expects {expected}"):
        check(issuer, issuer.token("ann", **{claim: "account"}))
