"""--command-config gives every command its TLS and login."""

import ssl

import pytest
import typer

from chronik._kafka.client.connection.login import Login
from chronik._kafka.client.settings.contexts import Contexts
from cli.ctl.app import app
from cli.ctl.command import CommandError, session_of
from tests.support.certificates import make_authority

LOGIN = 'sasl.mechanism=PLAIN\nsasl.jaas.config=a.PlainLoginModule required username="ann" password="hush";\n'


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "client.properties"
    path.write_text(f"bootstrap.servers=a:1\nsecurity.protocol=SASL_SSL\nssl.truststore.location={make_authority(tmp_path)}\n{LOGIN}")
    return str(path)


def test_every_command_with_a_login_has_the_flag():
    def flags(command):
        yield {flag for parameter in command.params for flag in parameter.opts}
        for one in getattr(command, "commands", {}).values():
            yield from flags(one)

    found = [one for one in flags(typer.main.get_command(app)) if "--tls-ca" in one]
    assert len(found) > 50
    assert all("--command-config" in one for one in found)


def access_of(**flags):
    return session_of(flags).access()


def test_flags_take_precedence_over_the_file(file, monkeypatch):
    monkeypatch.setenv("CHRONIKCTL_PASSWORD", "other")
    access = access_of(client_file=file)
    assert (access.login, len(access.tls.get_ca_certs()), access.tls.verify_mode) == (Login("ann", "hush", "PLAIN"), 1, ssl.CERT_REQUIRED)
    assert access_of(user="bob", client_file=file).login == Login("bob", "other")
    servers = [session_of({"servers": given, "context": None, "client_file": file})._servers for given in (None, "b:2")]
    assert servers == ["a:1", "b:2"]


def test_the_file_takes_precedence_over_a_context(file, monkeypatch):
    monkeypatch.setenv("CHRONIKCTL_PASSWORD", "other")
    monkeypatch.setattr(Contexts, "get", lambda *_: {"servers": "a:1", "user": "boss", "tls_ca": "system"})
    monkeypatch.setattr(Contexts, "__init__", lambda self, _: vars(self).update(named={}, current=None))
    access = session_of({"servers": None, "context": "own", "user": None, "tls_ca": None, "client_file": file}).access()
    assert (access.login.user, len(access.tls.get_ca_certs())) == ("ann", 1)


def test_the_admin_port_gets_the_password_only_with_tls(file):
    assert [bool(session_of({"admin": url, "client_file": file}).admin()._basic) for url in ("https://a:1", "a:1")] == [True, False]


def test_a_wrong_file_is_explained(tmp_path):
    (tmp_path / "a").write_text(LOGIN)
    for name, reason in (("a", "no security.protocol"), ("missing", "--command-config")):
        with pytest.raises(CommandError, match=reason):
            access_of(client_file=str(tmp_path / name))
