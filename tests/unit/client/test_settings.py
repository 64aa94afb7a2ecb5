"""Addresses, login and TLS from a URL: the library, `kraft-ctl`, `chronik.sql` and Celery read them alike."""

import json
import ssl
import subprocess
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kombu import Connection
from typer.testing import CliRunner

import chronik.celery
from chronik._celery.settings import read_settings
from chronik._cluster import redirection
from chronik._kafka.client.connection.login import Login
from chronik._kafka.client.settings.cluster import ClusterSettings
from chronik._kafka.client.settings.errors import SettingError
from chronik._kafka.client.settings.url import read_url, without_secrets
from chronik._sql.connecting import connect
from chronik._sql.errors import SqlError
from cli.ctl.app import app
from cli.ctl.command import session_of
from cli.ctl.exits import CommandError

pytestmark = pytest.mark.medium

WORDS = st.text("ab1 @:/?#;%+ä{}", min_size=1, max_size=6)
HOSTS = st.lists(st.sampled_from(["one", "two:9093", "[::1]:9094", "10.0.0.1:1"]), min_size=1, max_size=3, unique=True)
TRANSPORTS = [None, "chronik", "chronik.celery:Transport", chronik.celery.Transport]
SECRET = "hush-hush"


@pytest.fixture(autouse=True)
def contexts(tmp_path, monkeypatch):
    monkeypatch.setattr(redirection, "active", [])  # a shared broker may run
    monkeypatch.setenv("CHRONIKCTL_CONFIG", str(tmp_path / "contexts.json"))
    return tmp_path / "contexts.json"


@given(st.sampled_from(["chronik", "chroniks"]), st.none() | st.tuples(WORDS, WORDS), HOSTS, st.sampled_from(["", "/shop", "/?login_method=PLAIN"]))
def test_the_library_reads_a_url_as_celery_does(scheme, login, hosts, end):
    before = "" if login is None else "{}:{}@".format(*(quote(word, safe="") for word in login))
    text = ";".join(f"{scheme}://{before}{host}{end}" for host in hosts)
    url, connection = read_url(text), Connection(text)
    connection.info()
    assert (url.user, url.password) == (connection.userid, connection.password) == (login or (None, None))
    assert (url.mechanism, url.tls_options is not None) == (connection.login_method, bool(connection.ssl))
    assert bool(connection.ssl) == (scheme == "chroniks") and url.addresses[0][:2] == (connection.hostname, connection.port or 9092)
    assert len(url.addresses) == len(hosts) and (login is None or without_secrets(text).count(":**@") == len(hosts))


@given(st.text("a1@:/?#;%,=&[] ", max_size=12))
def test_any_url_is_read_or_refused_without_its_password(rest):
    try:
        read_url(f"chronik://ann:{SECRET}{rest}@host")
    except ValueError as error:
        assert SECRET not in str(error)


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("url", [f"chroniks://ann:{SECRET}@one/shop;two:9093", f"chronik://ann:{SECRET}@one/shop;chroniks://two:9093/shop"])
def test_celery_never_speaks_in_the_clear_however_the_transport_is_chosen(transport, url):
    first, switched = (Connection(url, transport=transport) for _ in range(2))
    switched.maybe_switch_next()
    assert Connection(url, transport=transport).as_uri().endswith("://ann:**@one:9092/shop")
    for connection in (first, first.clone(), switched, switched.clone()):
        settings = read_settings(connection)
        assert settings.cluster.access.tls.verify_mode == ssl.CERT_REQUIRED
        assert (settings.cluster.access.login, settings.names.namespace) == (Login("ann", SECRET), "shop")
        assert set(settings.cluster.servers) == {("one", 9092), ("two", 9093)}
        assert SECRET not in connection.as_uri() and SECRET not in connection.info()["hostname"]


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_one_secure_url_is_enough_for_celery(transport):
    assert read_settings(Connection("chroniks://one", transport=transport).clone()).cluster.access.tls is not None
    assert read_settings(Connection("chronik://one", transport=transport).clone()).cluster.access.tls is None


def test_celery_refuses_an_unknown_option_and_keeps_its_port():
    with pytest.raises(ValueError, match="unknown option 'tls'"):
        Connection("chronik://one?tls=true").info()
    assert read_settings(Connection("a;b", port=7, transport="chronik")).cluster.servers[0] == ("a", 7)
    assert Connection(f"chroniks://ann:{SECRET}@one").hostname == "one"


@pytest.mark.parametrize("url", ["chronik://ann@corp.example:{}@a", "chronik://a;ann:{}@b", "chroniks://a?ssl_password={}", "chronik://:{}@[::1]:1"])
def test_no_password_is_shown(url):
    assert SECRET not in without_secrets(url.format(SECRET))


def test_urls_may_be_listed_with_commas():
    url = "chronik://ann@a:1,chronik://b:2, chronik://[::1]:3"
    assert [str(one) for one in read_url(url).addresses] == ["a:1", "b:2", "[::1]:3"] and without_secrets(url) == url


def test_a_secure_context_never_speaks_in_the_clear(contexts, tmp_path):
    contexts.write_text(json.dumps({"contexts": {"far": {"servers": "chroniks://far", "registry": "far:8081"}}}))
    (tmp_path / "plain").write_text("security.protocol=PLAINTEXT")
    with pytest.raises(CommandError, match="asks for TLS"):
        session_of({"context": "far", "servers": "far", "client_file": str(tmp_path / "plain")})
    assert session_of({"context": "far", "registry": None, "tls_ca": None}).access().tls is not None


def test_commands_and_sql_take_the_url():
    url = f"chroniks://ann:{SECRET}@one,two:9093/shop?login_method=plain&ssl_check_hostname=false"
    with session_of({"servers": url}).kafka() as client:
        assert client.access.login == Login("ann", SECRET, "PLAIN")
        assert (client.access.tls.verify_mode, client.access.tls.check_hostname) == (ssl.CERT_REQUIRED, False)
    assert connect({"bootstrap_servers": url}, None, 1)._client.access.login == client.access.login


def test_a_url_without_a_password_takes_that_of_the_variable(monkeypatch):
    with pytest.raises(SettingError, match="CHRONIKCTL_PASSWORD"):
        ClusterSettings("chronik://ann@one").login()
    monkeypatch.setenv("CHRONIKCTL_PASSWORD", SECRET)
    assert ClusterSettings("chronik://ann@one").login() == Login("ann", SECRET)


@pytest.mark.parametrize(
    ("servers", "user", "text"),
    [
        ("chronik://ann:a@one", "{bob}", "{user} is {{bob}}, but the URL names ann"),
        ("chronik://one?ssl_ca_cert=a", None, "{servers}: the TLS option 'ca_cert' is not supported"),
        ("chronik://one?timeout=1", None, "{servers}: the URL has the unknown option"),
        ("chronik://ann:a/b@one", None, "{servers}: the URL is not of the form"),
        ("SASL_PLAINTEXT://one", None, "{servers} asks for a login; add {user}"),
    ],
)
def test_each_front_end_names_its_own_settings(servers, user, text):
    with pytest.raises(CommandError) as of_command:
        session_of({"servers": servers, "user": user}).kafka()
    with pytest.raises(SqlError) as of_sql:
        connect({"bootstrap_servers": servers, "user": user}, None, 1)
    assert str(of_command.value).startswith(text.format(servers="--bootstrap-server", user="--user"))
    assert str(of_sql.value).startswith(text.format(servers="bootstrap_servers=", user="user="))


def test_sql_reads_a_context_in_its_own_process_and_a_context_stores_no_password(contexts, monkeypatch):
    refused = CliRunner().invoke(app, ["context", "set", "far", "-b", f"chroniks://ann:{SECRET}@far"])
    assert refused.exit_code == 2 and SECRET not in refused.output and not contexts.exists()
    for arguments in (["set", "far", "-b", "chroniks://ann@far"], ["use", "far"]):
        assert CliRunner().invoke(app, ["context", *arguments]).exit_code == 0
    monkeypatch.setenv("CHRONIKCTL_PASSWORD", SECRET)
    monkeypatch.setattr(subprocess, "Popen", None)
    access = connect({}, None, 1)._client.access
    assert access.login == Login("ann", SECRET) and access.tls is not None
    with pytest.raises(SqlError, match="asks for TLS"):
        connect({"context": "far", "bootstrap_servers": "far:9092"}, None, 1)
