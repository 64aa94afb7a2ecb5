"""SCRAM and PLAIN, with the examples of the RFCs."""

from __future__ import annotations

import hashlib
import hmac
from base64 import b64decode, b64encode
from typing import Any

import pytest

from broker.security.scram import LoginError, ScramExchange, parse_plain
from chronik._kafka.client.connection.login import Login, ScramClient
from chronik._kafka.security.credentials import (
    MECHANISMS,
    PLAIN,
    SHA_256,
    SHA_512,
    Credential,
    find,
    find_for_plain,
    is_password,
    new_credential,
)

SALT = b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")
USERS = {"user": {SHA_256: new_credential(SHA_256, "pencil", SALT)}}


def test_the_example_of_rfc_7677() -> None:
    exchange = ScramExchange(SHA_256, USERS, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0")
    assert exchange.respond(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO") == (
        b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    )
    assert not exchange.complete
    last = b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
    assert exchange.respond(last) == b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    assert (exchange.complete, exchange.user) == (True, "user")


@pytest.mark.parametrize("nonce", ["mineours", "minemineours", "xmineours", "mineminemineours", "mineoursours", "minemine", "ours"])
def test_only_the_nonce_and_its_form_in_older_librdkafka_are_accepted(nonce: str) -> None:
    exchange = ScramExchange(SHA_256, USERS, "ours")
    unproved = f"c=biws,r={nonce}".encode()
    messages = b"n=user,r=mine,%s,%s" % (exchange.respond(b"n,,n=user,r=mine"), unproved)
    key = hmac.digest(hashlib.pbkdf2_hmac("sha256", b"pencil", SALT, 4096), b"Client Key", "sha256")
    signature = hmac.digest(hashlib.sha256(key).digest(), messages, "sha256")
    last = b"%s,p=%s" % (unproved, b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))))
    if nonce in ("mineours", "minemineours"):
        assert exchange.respond(last).startswith(b"v=")
    else:
        with pytest.raises(LoginError, match="last message"):
            exchange.respond(last)


def test_the_client_makes_the_same_messages() -> None:
    client = ScramClient(Login("user", "pencil", SHA_256), "rOprNGfwEbeRWgbNEkqO")
    assert client.first() == b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO"
    last = client.last(b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096")
    assert last.endswith(b",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
    client.check(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
    with pytest.raises(ValueError, match="false one"):
        client.check(b"v=AAAA")


@pytest.mark.parametrize("mechanism", [SHA_256, SHA_512])
@pytest.mark.parametrize("name", ["alice", "a,b=c", "Zoë"])
def test_any_name_can_log_in(mechanism: str, name: str) -> None:
    users = {name: {mechanism: new_credential(mechanism, "pässword", b"salt")}}
    exchange, client = ScramExchange(mechanism, users, "ours"), ScramClient(Login(name, "pässword", mechanism))
    client.check(exchange.respond(client.last(exchange.respond(client.first()))))
    assert (exchange.complete, exchange.user) == (True, name)


@pytest.mark.parametrize(("user", "password"), [("user", "pen"), ("nobody", "pencil")])
def test_a_wrong_password_and_an_unknown_user_look_the_same(user: str, password: str) -> None:
    def first() -> tuple[ScramExchange, ScramClient, bytes]:
        exchange, client = ScramExchange(SHA_256, USERS, "ours"), ScramClient(Login(user, password, SHA_256), "n")
        return exchange, client, exchange.respond(client.first())

    exchange, client, answer = first()
    assert answer == first()[2], "the same salt each time, also for an unknown user"
    assert answer.endswith(b",i=4096")
    with pytest.raises(LoginError) as refused:
        exchange.respond(client.last(answer))
    assert refused.value.public == ""
    assert not exchange.complete


@pytest.mark.parametrize(
    "token",
    [
        b"",
        b"\xff",
        b"p=tls-unique,,n=user,r=n",
        b"n,,n=,r=n",
        b"n,,n=user,r=",
        b"n,,n=a=b,r=n",
        b"n,,m=ext,n=user,r=n",
        b"n,a=other,n=user,r=n",
        b"n,,n=" + b"u" * 5000 + b",r=n",
    ],
)
def test_invalid_first_messages_are_refused(token: bytes) -> None:
    with pytest.raises(LoginError):
        ScramExchange(SHA_256, USERS, "ours").respond(token)


@pytest.mark.parametrize(
    "token", [b"", b"c=biws,r=nours", b"c=biws,r=other,p=AAAA", b"c=eSws,r=nours,p=AAAA", b"c=biws,r=nours,p=A", b"c=biws,r=nours,p=AAAA"]
)
def test_invalid_last_messages_are_refused(token: bytes) -> None:
    exchange = ScramExchange(SHA_256, USERS, "ours")
    exchange.respond(b"n,,n=user,r=n")
    with pytest.raises(LoginError):
        exchange.respond(token)


def test_plain_messages() -> None:
    assert parse_plain(b"\0user\0pencil") == parse_plain(b"user\0user\0pencil") == ("user", "pencil")
    for token in (b"", b"user\0pencil", b"\0\0pencil", b"\0user\0", b"other\0user\0pencil", b"\0\xff\0x", b"\0a\0b\0c", b"\0a\0" + b"b" * 5000):
        with pytest.raises(LoginError) as refused:
            parse_plain(token)
        assert refused.value.public


def test_plain_uses_the_password_that_was_set_last() -> None:
    users = {"user": {SHA_512: new_credential(SHA_512, "old", SALT), SHA_256: new_credential(SHA_256, "new", SALT)}}
    mechanism, credential, exists = find_for_plain(users, "user")
    assert (mechanism, exists) == (SHA_256, True)
    assert is_password(mechanism, credential, "new")
    assert not is_password(mechanism, credential, "old")
    mechanism, credential, exists = find_for_plain(users, "nobody")
    assert (mechanism, credential.iterations, exists) == (SHA_256, 4096, False), "the same work as for a known user"
    assert find_for_plain({}, "nobody")[2] is False


def test_credentials_do_not_show_their_keys() -> None:
    credential = Credential(4096, b"SALT", b"STORED", b"SERVER")
    assert repr(credential) == f"{credential}" == "Credential(4096 iterations)"
    assert "pencil" not in repr(Login("user", "pencil"))


def test_an_invented_credential_is_no_known_one() -> None:
    credential, exists = find(USERS, "nobody", SHA_256)
    assert not exists
    assert len(credential.salt) == len(SALT)
    assert credential.salt != find(USERS, "somebody", SHA_256)[0].salt
    assert PLAIN in MECHANISMS


def test_an_invented_salt_is_not_made_from_keys() -> None:
    """Strangers get it. They could try passwords on it, without the broker, and see when users change."""
    others = {"user": {SHA_256: new_credential(SHA_256, "other", SALT)}}
    assert find(USERS, "nobody", SHA_256, "secret") == find(others, "nobody", SHA_256, "secret")
    assert find(USERS, "nobody", SHA_256, "secret") != find(USERS, "nobody", SHA_256, "else")


def test_known_and_unknown_users_take_the_same_work() -> None:
    """With SCRAM-SHA-256, all users are looked at until one has it: 0.3 ms for 10,000 users."""
    looked_at: list[str] = []

    class Users(dict[str, dict[str, Credential]]):
        def values(self) -> Any:
            return (looked_at.append(name) or self[name] for name in self)  # type: ignore[func-returns-value]

    sha_512 = {SHA_512: new_credential(SHA_512, "x", SALT)}
    users = Users({"a": sha_512, "b": sha_512} | USERS)
    for name in ("user", "nobody"):
        looked_at.clear()
        find(users, name, SHA_256)
        assert looked_at == ["a", "b", "user"]
