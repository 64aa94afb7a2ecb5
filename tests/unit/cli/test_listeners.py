"""From Kafka's settings to the listeners of a node and of its workers."""

import random
import ssl

import pytest
from cryptography.hazmat.primitives import serialization

from broker.metadata.advertised import own_listeners, seen_through
from broker.metadata.image import BrokerImage, MetadataImage
from broker.network.tls import Certificates
from broker.node.health.exposure import restricts_clients
from broker.settings.endpoints import Endpoint, parse_endpoints, settings_of
from broker.settings.live import required_mechanisms, static_settings
from chronik._kafka.errors import TlsError
from chronik._kafka.security.jaas import PLAIN_MODULE
from cli import workers
from cli.config import ConfigError, load, node_config
from cli.config.handover import from_variables
from tests.support.certificates import make_authority, make_certificate, make_pkcs12

TWO = {
    "listeners": "PLAINTEXT://127.0.0.1:9092,my_out://:9094",
    "advertised.listeners": "MY_OUT://example.org:19094",
    "listener.security.protocol.map": "MY_OUT:SASL_SSL",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.my_out.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_ann="hush";',
    "ssl.keystore.location": "node.p12",
}


def loaded(kafka, **keys):
    return load({"kafka_setup": True, **keys}, {}, None, kafka)


def test_random_endpoints_are_read_back():
    rng = random.Random(1)
    for _ in range(200):
        some = {name: Endpoint(name, rng.choice(["", "a-b.c", "::1", "10.0.0.1"]), rng.randint(1, 65_535)) for name in ("A", "B_1", "C-D")}
        assert parse_endpoints({"listeners": rng.choice([",", " ,\n"]).join(map(str, some.values())).lower()}, "listeners") == some


def test_a_listener_does_not_get_the_settings_of_one_with_a_longer_name():
    given = {"listener.name.in_2.plain.sasl.jaas.config": "x"}
    assert settings_of(given, "IN") == given
    assert settings_of(given, "IN_2")["plain.sasl.jaas.config"] == "x"


def test_without_kafka_setup_the_port_and_its_login_stay():
    config = node_config(loaded(TWO, kafka_setup=False))
    assert static_settings(config)["listeners"] == ("SASL_PLAINTEXT://0.0.0.0:9092",)


def test_own_keys_change_the_first_address():
    config = node_config(loaded(TWO, kafka_port=7000, advertised_host="own"))
    assert static_settings(config)["advertised.listeners"] == ("PLAINTEXT://own:7000", "MY_OUT://example.org:19094")
    assert "hush" not in repr(config.listeners)
    assert restricts_clients(config, {}, MetadataImage())


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("sasl.enabled.mechanisms", "OAUTHBEARER", "checks signature"),
        ("sasl.enabled.mechanisms", "", "GSSAPI"),
        ("plain.sasl.server.callback.handler.class", "my.Ldap", "Java class"),
        ("principal.builder.class", "my.Builder", "Java class"),
        ("plain.sasl.jaas.config", f'{PLAIN_MODULE} required user_a="${{env:A}}";', "placeholder"),
        ("ssl.keystore.location", "", "no certificate"),
        ("ssl.keystore.location", "old.jceks", "keytool -importkeystore -srckeystore old.jceks"),
        ("ssl.client.auth", "required", "no authority"),
        ("ssl.client.auth", "true", "write required"),
        ("ssl.enabled.protocols", "TLSv1.1", "nothing that can be enforced"),
        ("ssl.cipher.suites", "TLS_AES_256_GCM_SHA384", "nothing that can be enforced"),
    ],
)
def test_what_cannot_be_enforced_closes_its_listener(name, value, reason, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "old.jceks").write_bytes(b"\xce\xce\xce\xce\0\0\0\2")
    given = {**TWO, f"listener.name.my_out.{name}": value}
    settings = loaded(given)
    assert [one.name for one in node_config(settings).open_listeners] == ["PLAINTEXT"]
    assert any("MY_OUT (port 9094) stays closed" in text and reason in text for text in settings.warnings)
    with pytest.raises(ConfigError, match=reason):
        loaded({**given, "listeners": "MY_OUT://:9094"})


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"listeners": "localhost:9092"}, "NAME://host:port"),
        ({"listeners": "IN://:9092"}, "no security protocol"),
        ({"listeners": "PLAINTEXT://:8080"}, "both 8080"),
        ({"advertised.listeners": "SSL://a:1"}, "same names"),
        ({"listeners": "PLAINTEXT://:9092", "sasl.enabled.mechanisms": "PLAIN"}, "NO login"),
        ({"listener.security.protocol.map": "PLAINTEXT:SSL"}, "no certificate"),
    ],
)
def test_mistakes_stop_the_start(given, reason):
    with pytest.raises(ConfigError, match=reason):
        loaded(given)


def test_the_cluster_can_add_logins_but_not_remove_them():
    config = node_config(loaded(TWO))

    def required(stored):
        return [required_mechanisms(one, static_settings(config), {-1: {"sasl.enabled.mechanisms": stored}}, 1) for one in config.listeners]

    assert required("") == required("GSSAPI") == [(), ("PLAIN",)]
    assert required("SCRAM-SHA-512") == [("SCRAM-SHA-512",)] * 2


def test_a_broker_in_the_short_form_belongs_to_the_first_listener():
    config = node_config(loaded(TWO))
    brokers = {1: BrokerImage(1, "", 9092, "a:1", listeners=own_listeners(config)), 2: BrokerImage(2, "old", 9092, "b:1")}
    seen = [[(one.host, one.port) for one in seen_through(via, brokers).values()] for via in config.listeners]
    assert seen == [[("127.0.0.1", 9092), ("old", 9092)], [("example.org", 19094)]]


def test_each_worker_has_every_listener(tmp_path):
    plan = workers.plans(node_config(loaded(TWO, data_dir=str(tmp_path))), 2)[1]
    config = from_variables(plan.environment)
    listeners = config.open_listeners
    assert (config.kafka_host, config.kafka_port) == ("127.0.0.1", 9195)
    assert [(one.shared_port, one.port, one.advertised_port) for one in listeners] == [(9092, 9195, 0), (9094, 10195, 20195)]
    assert listeners[1].plain_users == {"ann": "hush"}


def test_key_stores(tmp_path):
    def context(more):
        return Certificates(
            loaded({"listeners": "SSL://:9093", **{f"ssl.{name}": str(text) for name, text in more.items()}}).listeners[0].tls
        ).context

    authority = make_authority(tmp_path)
    certificate, key = make_certificate(authority, "node")
    locked = serialization.load_pem_private_key(key.read_bytes(), None).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"hush")
    )
    inline = {"keystore.key": locked.decode().replace("\n", " "), "keystore.certificate.chain": certificate.read_text().replace("\n", "")}
    with pytest.raises(TlsError, match=r"ssl\.key\.password"):
        context(inline)
    inline["key.password"] = "hush"
    assert context({**inline, "client.auth": "requested", "truststore.certificates": authority.read_text()}).verify_mode == ssl.CERT_OPTIONAL
    assert context({**inline, "enabled.protocols": "TLSv1.3"}).minimum_version == ssl.TLSVersion.TLSv1_3
    narrow = context({**inline, "cipher.suites": "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"})
    assert narrow.maximum_version == ssl.TLSVersion.TLSv1_2
    assert [one["name"] for one in narrow.get_ciphers() if one["protocol"] == "TLSv1.2"] == ["ECDHE-ECDSA-AES256-GCM-SHA384"]
    store = make_pkcs12(certificate, "hush", "-certfile", authority)
    with pytest.raises(TlsError, match=r"ssl\.keystore\.password is wrong"):
        context({"keystore.location": store})
    trusting = context({**inline, "client.auth": "required", "truststore.location": store, "truststore.password": "hush"})
    assert (trusting.cert_store_stats()["x509"], trusting.get_ca_certs()) == (1, [])  # not the chain of the key


def test_kafka_host_does_not_expose_an_inside_listener():
    def hosts(given, host):
        return [one.host for one in loaded(given, kafka_host=host).listeners]

    assert hosts(TWO, "10.0.0.5") == ["127.0.0.1", "10.0.0.5"]
    assert hosts(TWO, "::1") == ["::1", "::1"]
    assert hosts({"listeners": "PLAINTEXT://localhost:9092"}, "10.0.0.5") == ["10.0.0.5"]


@pytest.mark.parametrize("value", ["none", "requested"])
def test_client_ca_file_requires_certificates_unless_the_listener_is_excepted(value):
    def requires(name):
        keys = {"kafka_tls.cert_file": "node.pem", "kafka_tls.client_ca_file": "ca.pem"}
        tls = loaded({"listeners": "SSL://:9092", name: value}, **keys).listeners[0].tls
        return tls.checks_clients and not tls.stores.certificate_optional

    assert requires("ssl.client.auth")
    assert not requires("listener.name.ssl.ssl.client.auth")


def test_shared_port_does_not_replace_the_listeners_by_an_open_port():
    with pytest.raises(ConfigError, match="remove shared_port"):
        loaded(TWO, shared_port=9000)


def test_a_variable_may_name_its_listener_in_lower_case():
    env = {"KAFKA_LISTENER_NAME_my_out_SSL_CLIENT_AUTH": "required", "KAFKA_SSL_TRUSTSTORE_LOCATION": "ca.pem"}
    assert load({"kafka_setup": True}, env, None, TWO).listeners[1].tls.checks_clients


def test_an_empty_authorizer_of_the_cluster_leaves_that_of_the_file_on():
    config = node_config(loaded({"authorizer.class.name": "StandardAuthorizer"}))
    assert restricts_clients(config, {}, MetadataImage(broker_configs={-1: {"authorizer.class.name": ""}}))
