"""Issuers of tokens and JAAS files in a node's configuration."""

from random import Random

import pytest

from broker.config import Issuer
from broker.settings.issuers import AUDIENCE, ISSUER, JWKS_URL, VALIDATOR
from broker.settings.live import required_mechanisms, static_settings
from chronik._kafka.security.jaas import PLAIN_MODULE, users_in_file
from cli import workers
from cli.config import ConfigError, load, node_config
from cli.config.handover import from_variables

URL = "file:///keys.json"
SHORT = {"oauth.jwks_url": URL, "oauth.issuer": "me", "oauth.audience": "a, b"}
LOGINS = "sasl.enabled.mechanisms"
TWO = {"listeners": "IN://:9092,OUT://:9094", "listener.security.protocol.map": "IN:SASL_PLAINTEXT,OUT:SASL_PLAINTEXT"}
BEARER = TWO | {LOGINS: "OAUTHBEARER", JWKS_URL: URL, ISSUER: "me", AUDIENCE: "a"}
JAAS = f"""// users
KafkaServer {{
  org.apache.kafka.common.security.scram.ScramLoginModule required;
  {PLAIN_MODULE} required /* user_old="x" */ user_ann="}};//é";
}};
out.KafkaServer {{ {PLAIN_MODULE} required user_bob=hush; }};
Client {{ some.Other required; }};
"""


@pytest.mark.parametrize(("enabled", "others"), [("", ()), ("OAUTHBEARER", ()), ("PLAIN", ("PLAIN",)), ("OAUTHBEARER,PLAIN", ("PLAIN",))])
def test_the_short_form_requires_a_login(enabled, others):
    settings = load(SHORT, {}, None, {LOGINS: enabled})
    config = node_config(settings)
    assert (config.issuer, settings.warnings) == (Issuer(URL, "me", ("a", "b")), [])
    assert required_mechanisms(config.open_listeners[0], static_settings(config), {}, 1) == (*others, "OAUTHBEARER")


@pytest.mark.parametrize("key", SHORT)
def test_the_short_form_must_be_complete(key):
    with pytest.raises(ConfigError, match=f"set {key}"):
        load(SHORT | {key: ""}, {}, None)


def test_each_listener_has_its_issuer():
    handler = "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler"
    own = {f"listener.name.out.oauthbearer.{ISSUER}": "other", "listener.name.out.sasl.oauthbearer.clock.skew.seconds": "5"}
    settings = load({"kafka_setup": True}, {}, None, BEARER | own | {"listener.name.out.oauthbearer.sasl.server.callback.handler.class": handler})
    assert [(one.issuer.name, one.issuer.skew_s) for one in settings.listeners] == [("me", 30), ("other", 5)]
    assert not any("sasl.oauthbearer" in text for text in settings.warnings)


@pytest.mark.parametrize(("name", "text"), [(JWKS_URL, ""), (JWKS_URL, "keys.json"), (JWKS_URL, "http://["), (AUDIENCE, ","), (VALIDATOR, "my.Own")])
def test_a_listener_that_could_not_check_tokens_is_closed(name, text):
    given = BEARER | {f"listener.name.out.{name}": text, "sasl.oauthbearer.allow.unverified.audience": "true"}
    assert [name in one.closed for one in load({"kafka_setup": True}, {}, None, given).listeners] == [False, True]


@pytest.mark.parametrize(("keys", "kafka"), [(SHORT, {}), ({"kafka_setup": True}, BEARER)])
def test_workers_get_the_issuer(tmp_path, keys, kafka):
    settings = load(keys | {"data_dir": str(tmp_path)}, {}, None, kafka)
    config = from_variables(workers.plans(node_config(settings), 2)[1].environment)
    assert {(one.issuer, one.mechanisms) for one in config.open_listeners} == {(settings.issuer, ("OAUTHBEARER",))}


def test_users_of_a_jaas_file(tmp_path):
    def users(**more):
        env = {"KAFKA_OPTS": f'-Xmx1g -Djava.security.auth.login.config="{file}" -Dx=y'}
        return [one.plain_users for one in load({"kafka_setup": True}, env, None, TWO | {LOGINS: "PLAIN"} | more).listeners]

    file = tmp_path / "my jaas.conf"
    file.write_text(JAAS, "utf-8-sig", newline="\r\n")
    assert users() == [{"ann": "};//é"}, {"bob": "hush"}]
    assert users(**{"listener.name.in.plain.sasl.jaas.config": f"{PLAIN_MODULE} required user_cat=x;"})[0] == {"cat": "x"}
    for text in ("", JAAS * 2, JAAS.replace(PLAIN_MODULE, "my.Ldap"), f'KafkaServer {{ {PLAIN_MODULE} required user_a="${{hush}}"; }};'):
        file.write_text(text)
        with pytest.raises(ConfigError, match="JAAS file") as refused:
            users()
        assert "hush" not in str(refused.value)


def test_random_jaas_files():
    rng = Random(1)
    for _ in range(200):
        password = "".join(rng.choices("a {};/*='", k=9))
        words = ("KafkaServer", "{", PLAIN_MODULE, "required", "user_a", "=", f'"{password}"', ";", "}", ";")
        text = "".join(rng.choice((" ", "\n\t", " /* }; */", ' // "\n')) + word for word in words)
        assert users_in_file(text, "X") == {"a": password}
        with pytest.raises(ValueError, match="section"):
            users_in_file(text[: rng.randrange(len(text))], "X")
