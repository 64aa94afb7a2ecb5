"""Unmodified clients log in with each mechanism that they have. Java does the same in tests/conformance/logins.py."""

import json
import shutil
import subprocess
import time

import aiokafka
import kafka
import pytest
from aiokafka.abc import AbstractTokenProvider as AsyncProvider
from confluent_kafka import KafkaError, Producer
from kafka.net.sasl.oauth import AbstractTokenProvider

from tests.integration.support.secured import context, write
from tests.support.issuer import FLAWS
from tests.support.login_site import BAD_CERTIFICATES, PASSWORDS, PROTOCOLS, login_site
from tests.support.processes import wait_until

pytestmark = pytest.mark.slow
WAYS = [("PLAINTEXT", ""), ("SSL", ""), *((protocol, mechanism) for protocol in PROTOCOLS[2:] for mechanism in (*PASSWORDS, "OAUTHBEARER"))]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with login_site(tmp_path_factory.mktemp("logins")) as running:
        yield running


def topic_of(protocol):
    return "open" if protocol == "PLAINTEXT" else "ann"


def for_librdkafka(site, protocol, mechanism, user="ann"):
    found = {"bootstrap.servers": site.servers[protocol], "security.protocol": protocol, "ssl.ca.location": site.authority}
    if protocol == "SSL":
        found |= dict.fromkeys(("ssl.certificate.location", "ssl.key.location"), f"{site.folder}/{user}.both")
    elif mechanism == "OAUTHBEARER":
        found |= {"sasl.mechanism": mechanism, "oauth_cb": lambda _: (site.issuer.token(user), time.time() + 3600)}
    elif mechanism:
        found |= {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": PASSWORDS[mechanism]}
    return found


@pytest.mark.parametrize(("protocol", "mechanism"), WAYS)
async def test_python_clients(site, protocol, mechanism):
    class Tokens(AbstractTokenProvider):
        def token(self):
            return site.issuer.token("ann")

    class AsyncTokens(AsyncProvider):
        async def token(self):
            return site.issuer.token("ann")

    topic = topic_of(protocol)
    options = {"bootstrap_servers": site.servers[protocol], "security_protocol": protocol}
    if "SSL" in protocol:
        options["ssl_context"] = context(site, "" if mechanism else "ann")
    if mechanism:
        options |= {"sasl_mechanism": mechanism, "sasl_plain_username": "ann", "sasl_plain_password": PASSWORDS.get(mechanism)}
    async with aiokafka.AIOKafkaProducer(**options, sasl_oauth_token_provider=AsyncTokens()) as producer:
        first = await producer.send_and_wait(topic, b"aiokafka", partition=0)
    producer = kafka.KafkaProducer(**options, sasl_oauth_token_provider=Tokens())
    assert producer.send(topic, b"kafka-python", partition=0).get(60).offset > first.offset
    producer.close()
    assert write(for_librdkafka(site, protocol, mechanism), topic) == [None]


@pytest.mark.skipif(shutil.which("kcat") is None, reason="kcat is not installed")
@pytest.mark.parametrize(("protocol", "mechanism"), WAYS)
def test_kcat(site, protocol, mechanism):
    """Debian's build can make only unsigned tokens."""
    config = for_librdkafka(site, protocol, mechanism)
    if unsigned := config.pop("oauth_cb", None):
        config |= {"enable.sasl.oauthbearer.unsecure.jwt": "true", "sasl.oauthbearer.config": "principal=ann"}
    command = ["kcat", "-P", "-t", topic_of(protocol), *(f"-X{name}={text}" for name, text in config.items())]
    done = subprocess.run(command, input="kcat\n", capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, "invalid_token" in done.stderr) == ((1, True) if unsigned else (0, False)), done.stderr


def test_librdkafka_fetches_its_token_and_gets_the_rights_of_its_user(site):
    config = for_librdkafka(site, "SASL_SSL", "") | {"sasl.mechanism": "OAUTHBEARER"}
    oidc = {"method": "oidc", "client.id": "eve", "client.secret": "x", "token.endpoint.url": f"{site.issuer.url}/token"}
    config |= {f"sasl.oauthbearer.{name}": text for name, text in oidc.items()}
    assert write(config, "open") + write(config, "ann") == [None, KafkaError.TOPIC_AUTHORIZATION_FAILED]


@pytest.mark.parametrize("flaw", [*FLAWS, *BAD_CERTIFICATES])
def test_flawed_tokens_and_certificates_are_refused(site, flaw):
    errors, written = [], []
    config = for_librdkafka(site, "SASL_SSL" if flaw in FLAWS else "SSL", "OAUTHBEARER", flaw)
    producer = Producer(config, error_cb=errors.append)
    producer.produce("open", b"x", on_delivery=lambda error, _: written.append(error))
    wait_until("a refusal", lambda: producer.poll(0.05) and (errors or written))
    assert not written
    assert ("invalid_token" in errors[0].str()) == (flaw in FLAWS)


def test_delegation_tokens_with_kraft_ctl(site):
    eve = {"CHRONIKCTL_BEARER_TOKEN": site.issuer.token("eve")}
    assert "create-tokens" in site.ctl("token create --owner ann", **eve).stderr
    site.ctl("acl add eve --operation create-tokens --tokens-of ann")
    made = json.loads(site.ctl("token create --owner ann --renewer bob --lifetime 1h --format json", **eve).stdout)
    job = {"CHRONIKCTL_DELEGATION_TOKEN": f"{made['token_id']}:{made['password']}"}
    assert "User:eve" in site.ctl("acl list", **job).stdout
    assert site.ctl("token list").stdout.splitlines()[1].split()[:4] == [made["token_id"], "ann", "eve", "bob"]
    assert json.loads(site.ctl(f"token renew {made['token_id']} --format json").stdout)["expiry_ms"] == made["expiry_ms"]
    assert site.ctl(f"token expire {made['token_id']}").returncode == 0
    for login in (job, {"CHRONIKCTL_BEARER_TOKEN": site.issuer.token("expired")}):
        assert "SASL_AUTHENTICATION_FAILED" in site.ctl("acl list", **login).stderr
