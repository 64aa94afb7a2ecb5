"""The configuration as people type and save it, and beside the variables of other programs."""

import codecs
import ssl
from pathlib import Path

import pytest

from broker.settings import BROKER_SETTINGS
from chronik._base.pem import read_pem
from cli import workers
from cli.config import ConfigError, find_file, load, node_config
from cli.config.handover import from_variables
from cli.config.kafka_settings import is_kafka_setting
from cli.preflight import check_machine
from tests.support.certificates import make_authority, make_certificate


@pytest.fixture(autouse=True)
def own_directories(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))


def load_file(text, encoding="utf-8", env=None):
    Path("chronik.toml").write_bytes(text.encode(encoding))
    return load({}, env or {}, find_file(None, {"CHRONIK_CONFIG": "chronik.toml\r"}))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows_is_read(encoding):
    settings = load_file("kafka_port = 7\r\n[workers]\r\ncount = 2\r\n", encoding)
    assert (settings.number("kafka_port"), workers.count(node_config(settings))) == (7, 2)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("process.roles=broker\n", "server.properties"),
        ("num.partitions=3\n", "server.properties"),
        ("admin.token = \u201c12345\u201d", "typographic quotes"),
        ("admin.token = 12345", "in quotes"),
        ("[workers]\nmemory_limit = 512MB\n", "need quotes"),
        ("workers.memory_limit = 512", "512 bytes"),
        ('data_dir = "C:\\data"', "backslash"),
        ('kafka_host = "0.0.0.0:9092"', "the port is kafka_port"),
        ('[kafka]\ndata_dir = "x"', "does not belong under"),
        ('log = "verbose"', "log level 'verbose' is unknown"),
    ],
)
def test_a_mistake_in_the_file_is_named(text, cause):
    with pytest.raises(ConfigError, match=cause) as raised:
        load_file(text)
    assert "12345" not in str(raised.value)


@pytest.mark.parametrize(
    ("variable", "text", "name", "value"),
    [
        ("WORKER_MEMORY_LIMIT", "512MB", "workers.memory_limit", 512 << 20),
        ("HEALTH_CHECK_INTERVAL", "10s", "workers.health_check_interval_ms", 10_000),
        ("CHRONIK_CLUSTER_STORAGE_SCRUB_INTERVAL_SECS", "2h", "cluster.storage.scrub_interval_secs", 7200),
        ("CHRONIK_LOG_FORMAT", '"JSON"', "log_format", "json"),
        ("CHRONIK_KAFKA_HOST", "[::1]", "kafka_host", "::1"),
        ("CHRONIK_ADMIN_TOKEN", "secret", "admin.token", "secret"),
        ("CHRONIK_KAFKA_PORT", "", "kafka_port", 9092),
        ("CHRONIK_KAFKA_PORT", "tcp://10.0.0.1:7", "kafka_port", 9092),
        ("CHRONIK_SEED_NODES", "1@a:1 2@b:2; 3@c:3", "cluster.seed_nodes", ("1@a:1", "2@b:2", "3@c:3")),
    ],
)
def test_a_variable_from_a_file_with_crlf_is_read(variable, text, name, value):
    settings = load({}, {variable: text + "\r"}, None)
    assert (settings.values[name], settings.warnings) == (value, [])


@pytest.mark.parametrize("pair", ["RUST_LOG=my_app", "WORKERS=a,b", "GRACEFUL_SHUTDOWN_TIMEOUT=30"])
def test_a_variable_of_another_program_is_ignored_with_a_warning(pair):
    name, text = pair.split("=")
    settings = load({}, {name: text, "KAFKA_HOME": "/opt"}, None)
    assert (settings.values, settings.kafka) == (load({}, {}, None).values, {})
    assert [name in line for line in settings.warnings] == [True]


def test_an_invalid_value_that_is_overridden_stops_nothing():
    assert load_file('log = "verbose"', env={"CHRONIK_LOG": "warn"}).text("log") == "warn"


@pytest.mark.parametrize("token", [" ", "12345\n6"])
def test_a_token_that_cannot_be_sent_stays_set_and_secret(token):
    settings = load({"admin.token": token}, {}, None)
    assert node_config(settings).admin.token
    assert "12345" not in str(settings.warnings)


@pytest.mark.parametrize(
    ("text", "expected"),
    [("a ", ("a", 0, 0)), ("a:9092", ("a", 0, 0)), ("PLAINTEXT://[::1]:7", ("::1", 7, 0)), ("SSL://a", ("a", 0, 1)), ("0.0.0.0", ("", 0, 1))],
)
def test_clients_get_only_a_host_as_the_host(text, expected):
    settings = load({"advertised_host": text}, {}, None)
    config = node_config(settings)
    assert (config.advertised_host, config.listeners[0].advertised_port, len(settings.warnings)) == expected


@pytest.mark.parametrize(("text", "meant"), [("~/data", "home/data"), ("$HOME/data", "home/data"), ("data\r", "data")])
def test_a_node_and_its_workers_stay_with_their_data(text, meant, tmp_path):
    flags = {"data_dir": text, "cluster.storage.wal_dir": f"{text}/wal"}
    assert node_config(load(flags, {}, None)).data_dir == tmp_path / meant
    for place in (text, meant):
        Path(place, "wal").mkdir(parents=True)
    settings = load(flags, {}, None)
    assert node_config(settings).data_dir == tmp_path / text
    assert ["taken literally" in line for line in settings.warnings] == [True]
    found = [from_variables(plan.environment).data_dir for plan in workers.plans(node_config(settings), 2)]
    assert found == [tmp_path / text, tmp_path / f"{text}-worker-1"]
    Path(text, "wal").rmdir()
    assert node_config(load(flags, {}, None)).data_dir == tmp_path / meant


def test_settings_that_only_kafka_has_are_named_but_misspellings_are_refused():
    settings = load({}, {"CHRONIK_KAFKA__ZOOKEEPER_CONNECT": "a:1"}, None, {"log.dirs": "/x", "listener.security.protocol.map": "SSL:SSL"})
    assert [line.endswith("log.dirs (use data_dir), zookeeper.connect") for line in settings.warnings] == [True]
    assert [name for name, one in BROKER_SETTINGS.items() if one.acts and is_kafka_setting(name[:-1])] == []


@pytest.mark.parametrize("prefix", ["KAFKA_", "CHRONIK_KAFKA__"])
@pytest.mark.parametrize(
    ("name", "text", "warning"),
    [("LISTENERS", "SSL://:9092", "NOT encrypted"), ("SASL_JAAS_CONFIG", "12345", "NO login"), ("SSL_CLIENT_AUTH", "required", "NO certificate")],
)
def test_protection_that_does_not_act_has_its_own_warning(prefix, name, text, warning):
    warnings = str(load({"kafka_setup": False}, {prefix + name: text}, None).warnings)
    assert warning in warnings
    assert "12345" not in warnings


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        ({"kafka_tls.cert_file": "missing.pem"}, "cannot read missing.pem"),
        ({"data_dir": "/dev/null/data"}, "not a directory"),
        ({"workers.min": 3, "workers.max": 2}, "must not be above"),
        ({"workers.count": 2, "workers.memory_limit": "900TiB"}, "Insufficient memory"),
    ],
)
def test_the_check_refuses_what_the_start_refuses(flags, cause, tmp_path):
    with pytest.raises(ConfigError, match=cause):
        check_machine(load({"data_dir": "data", **flags}, {}, None))
    assert list(tmp_path.iterdir()) == []


def test_a_pem_file_is_read_or_its_mistake_is_named(tmp_path):
    certificate, key = make_certificate(make_authority(tmp_path), "node")
    settings = load({"data_dir": "data", "kafka_tls.cert_file": str(certificate), "kafka_tls.key_file": str(key)}, {}, None)
    good = certificate.read_bytes()
    certificate.write_bytes(codecs.BOM_UTF8 + good.replace(b"\n", b"\r\n"))
    check_machine(settings)
    assert read_pem(str(certificate)).startswith(b"-----BEGIN")
    for data, cause in (
        (good.decode().encode("utf-16"), "is UTF-16"),
        (ssl.PEM_cert_to_DER_cert(good.decode()), "is binary"),
        (good.replace(b"\n", b"\\n"), "has lost its line breaks"),
        (good.strip() + good, "lacks a line break"),
        (key.read_bytes(), "has no complete certificate"),
    ):
        certificate.write_bytes(data)
        with pytest.raises(ConfigError, match=f"node.pem {cause}"):
            check_machine(settings)
