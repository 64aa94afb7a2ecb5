"""Forms of Kafka's configuration: JKS, placeholders, and the variables and volumes of its images."""

import shutil
import ssl
import subprocess
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from admin_api.registry import _caller
from broker.config import AdminConfig, KeyStores, TlsConfig
from broker.io.key_stores import as_pem
from broker.network.tls import Certificates
from broker.refused import Refused
from broker.settings.issuers import ANY_AUDIENCE, ANY_ISSUER, AUDIENCE, ISSUER, JWKS_URL, issuer_of
from chronik._kafka.client.settings.addresses import addresses_of, http_addresses, path_of
from chronik._kafka.security.jaas import PLAIN_MODULE, users_in_file
from chronik._kafka.security.jks import jks_as_pem
from cli.config import ConfigError, load, node_config
from cli.config.providers import with_provided


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("keytool"), reason="needs Java")
def test_a_store_of_keytool(tmp_path):
    path = tmp_path / "a.jks"
    flags = "-genkeypair -keyalg EC -dname CN=a -storetype JKS -storepass of-store -keypass of-key -keystore"
    subprocess.run(["keytool", *flags.split(), path], check=True, capture_output=True)
    config = TlsConfig(str(path), ca_file=str(path), stores=KeyStores(password="of-store", key_password="of-key"))
    assert Certificates(config).context.verify_mode == ssl.CERT_REQUIRED
    trusted, _, chain = as_pem(config)
    assert trusted == chain
    data = path.read_bytes()
    for passwords in (("wrong", "of-key"), ("of-store", "")):
        with pytest.raises(ValueError, match="password is wrong"):
            jks_as_pem(data, *passwords, trust=False)
    for size in range(len(data)):
        with pytest.raises(ValueError, match="cut short"):
            jks_as_pem(data[:size], "", "of-key", trust=False)


def test_placeholders(tmp_path):
    (tmp_path / "a").write_text("k=v")
    given = {
        "config.providers": "e,f,d",
        "config.providers.e.param.allowlist.pattern": "A.*",
        "config.providers.f.param.allowed.paths": str(tmp_path),
    }
    for name, kind in zip("efd", ("EnvVar", "File", "Directory"), strict=True):
        given[f"config.providers.{name}.class"] = f"org.apache.kafka.common.config.provider.{kind}ConfigProvider"
    env = {"A": "${e:B}", "B": "b"}
    assert with_provided(f"${{e:A}} ${{f:{tmp_path}/a:k}} ${{d:{tmp_path}:a}}", given, env) == "${e:B} v k=v"
    for text, why in {"e:B": "not allow", "e:AB": "not set", "x:A": "not listed", f"f:{tmp_path}/../a:k": "outside"}.items():
        with pytest.raises(ValueError, match=why):
            with_provided(f"${{{text}}}", given, env)


def test_an_unusable_mechanism_closes_only_itself():
    env = {"KAFKA_LISTENERS": "SASL_PLAINTEXT://:9092", "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN,OAUTHBEARER"}
    settings = load({"kafka_setup": True}, env | {"KAFKA_CLIENT_USERS": "a,b", "KAFKA_CLIENT_PASSWORDS": "x,y"}, None)
    assert [(one.mechanisms, one.plain_users) for one in settings.listeners] == [(("PLAIN",), {"a": "x", "b": "y"})]
    assert any("does not offer OAUTHBEARER" in text for text in settings.warnings)


def test_an_expected_audience_is_always_checked():
    given = {JWKS_URL: "file:///k", ISSUER: "me", ANY_AUDIENCE: "true"}
    assert [issuer_of(one, "", print).audiences for one in (given, given | {AUDIENCE: "a"})] == [(), ("a",)]


def test_only_the_operator_can_waive_the_issuer():
    given, warnings = {JWKS_URL: "file:///k", AUDIENCE: "a"}, []
    with pytest.raises(ValueError, match=ISSUER):
        issuer_of(given, "", print)
    assert [issuer_of(given | {ANY_ISSUER: "true"} | more, "", warnings.append).name for more in ({}, {ISSUER: "me"})] == ["", "me"]
    assert len(warnings) == 1


def test_a_variable_may_continue_its_lines_as_in_the_file_that_images_write():
    entry = f'{PLAIN_MODULE} required \\\n  user_a="x" \\ user_b="y \\ z";\n'
    env = {"KAFKA_LISTENERS": "SASL_PLAINTEXT://:9092", "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN"}
    (listener,) = load({"kafka_setup": True}, env | {"KAFKA_LISTENER_NAME_SASL__PLAINTEXT_PLAIN_SASL_JAAS_CONFIG": entry}, None).listeners
    assert listener.plain_users == {"a": "x", "b": "y  z"}


def test_an_https_url_without_a_port_also_stands_for_port_443():
    assert [one.port for one in http_addresses("https://a/,https://b:7,c,http://d", "registry")] == [8081, 7, 8081, 8081, 443]


@pytest.mark.parametrize(("url", "port", "path"), [("https://a/b/c/", 443, "/b/c"), ("http://[::1]:7/b", 7, "/b"), ("https://a/", 8080, "")])
def test_urls_behind_a_proxy(url, port, path):
    assert (addresses_of(url, "admin")[0].port, path_of(url)) == (port, path)


async def test_a_registry_without_logins_needs_the_certificate():
    asking = SimpleNamespace(secured=lambda: False), AdminConfig(tls=TlsConfig("a", ca_file="b")), {"client": ("::1", 1)}, []
    assert (await _caller(*asking, "30")).unlimited
    with pytest.raises(Refused, match="client certificate"):
        await _caller(*asking, "")


def test_rare_forms_of_jaas():
    assert users_in_file(f"KafkaServer {{\n/ users\n{PLAIN_MODULE} required user_a=x*y; }};", "A") == {"a": "x*y"}


def test_only_a_new_node_takes_the_volume_of_an_image(tmp_path, monkeypatch):
    monkeypatch.setattr("os.path.ismount", lambda path: path == "/bitnami/kafka")
    monkeypatch.setattr("cli.config.loading.default_data_dir", lambda: tmp_path)
    assert load({"kafka_setup": True}, {}, None).inputs.data_dir == "/bitnami/kafka/data"
    (tmp_path / "node.json").touch()
    assert not load({"kafka_setup": True}, {}, None).inputs.data_dir


def test_a_volume_may_be_on_the_file_system_of_the_container(tmp_path, monkeypatch):
    (tmp_path / "mounts").write_text("90 70 254:0 /volumes/kafka /var/lib/kafka/data rw - ext4 /dev/vda rw\n")
    monkeypatch.setattr("cli.config.kafka_directories._MOUNTS", tmp_path / "mounts")
    monkeypatch.setattr("cli.config.loading.default_data_dir", lambda: tmp_path)
    assert load({"kafka_setup": True}, {}, None).inputs.data_dir == "/var/lib/kafka/data"


def test_a_node_never_leaves_its_volume_for_an_empty_directory(tmp_path, monkeypatch):
    added, own = tmp_path / "added", tmp_path / "own"
    monkeypatch.setattr("cli.config.kafka_directories._IMAGE_VOLUMES", {str(added): (), str(own): ()})
    monkeypatch.setattr("os.path.ismount", lambda path: True)
    monkeypatch.setattr("cli.config.loading.default_data_dir", lambda: tmp_path)
    own.mkdir()
    (own / "node.json").touch()
    for env in ({"KAFKA_NODE_ID": "1"}, {"KAFKA_LOG_DIRS": str(own)}):
        assert load({}, env, None).inputs.data_dir == str(own)
    for env in ({}, {"KAFKA_LOG_DIRS": str(added)}):
        with pytest.raises(ConfigError, match="would start this node empty"):
            load({}, env, None)
        assert load({"data_dir": str(added)}, env, None).inputs.data_dir == str(added)
    shutil.copytree(own, added)
    with pytest.raises(ConfigError, match="each hold the data"):
        load({}, {"KAFKA_NODE_ID": "1"}, None)


@pytest.mark.parametrize("audiences", [(), ("kafka",)])
def test_the_http_ports_are_no_way_around_the_audience_of_a_listener(audiences):
    given = {
        "listeners": "SASL_PLAINTEXT://:9092",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        JWKS_URL: "file:///k",
        ISSUER: "me",
        ANY_AUDIENCE: "true",
    }
    given |= {f"listener.name.sasl_plaintext.{AUDIENCE}": one for one in audiences}
    config = node_config(load({"kafka_setup": True}, {}, None, given))
    assert {one.audiences for one in (config.issuer, config.listeners[0].issuer) if one} == {audiences}


def test_plain_with_unreadable_users_accepts_nobody():
    env = {"KAFKA_LISTENERS": "SASL_PLAINTEXT://:9092", "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN,SCRAM-SHA-256", "KAFKA_CLIENT_USERS": "a"}
    assert [(one.mechanisms, one.plain_users) for one in load({"kafka_setup": True}, env, None).listeners] == [(("SCRAM-SHA-256",), {})]


@pytest.mark.parametrize(("logins", "ca_file", "certificate"), [(True, "b", ""), (False, "", ""), (False, "b", "30")])
async def test_admin_logins_decides_whether_a_password_replaces_the_certificate(logins, ca_file, certificate):
    view = SimpleNamespace(secured=lambda: True, access=SimpleNamespace(log_in=AsyncMock(return_value="a")))
    request = {"client": ("::1", 1)}, [["authorization", "Basic YTpi"]]
    assert (await _caller(view, AdminConfig(tls=TlsConfig("a", ca_file=ca_file), logins=logins), *request, certificate)).user == "a"
    with pytest.raises(Refused, match="client certificate"):
        await _caller(view, AdminConfig(tls=TlsConfig("a", ca_file="b"), logins=False), *request, "")


@pytest.mark.parametrize("mechanisms", ["OAUTHBEARER", "OAUTHBEARER,SCRAM-SHA-256"])
def test_the_http_ports_are_no_way_around_a_java_handler(mechanisms):
    given = {"listeners": "SASL_PLAINTEXT://:9092,PLAINTEXT://:9094", "sasl.enabled.mechanisms": mechanisms}
    given |= {JWKS_URL: "file:///k", ISSUER: "me", AUDIENCE: "kafka"}
    assert load({"kafka_setup": True}, {}, None, given).issuer
    given["listener.name.sasl_plaintext.oauthbearer.sasl.server.callback.handler.class"] = "org.example.Handler"
    config = node_config(load({"kafka_setup": True}, {}, None, given))
    assert not any(one.issuer for one in (config, *config.listeners))
