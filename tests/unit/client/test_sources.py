"""Which cluster topics, SQL and the commands use, and where a login goes. Nothing here connects."""

import json
import os
from typing import NamedTuple

import pytest

from chronik._cluster import redirection
from chronik._sql.connecting import connect
from chronik._sql.errors import SqlError
from chronik._topics import link
from cli.ctl.command import RECORDS, REGISTRY, session_of

APP = {"CHRONIK_URL": "chronik://shop:secret@app", "CHRONIK_REGISTRY_URL": "http://app-registry"}
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


class Used(NamedTuple):
    broker: str
    password: str | None = None
    registry: str | None = None
    registry_has_login: bool = False


OF_APP = Used("app", "secret", "app-registry", True)
LOCAL = Used("127.0.0.1", registry="127.0.0.1")


@pytest.fixture(autouse=True)
def export(monkeypatch, tmp_path):
    def set_all(**variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, value)

    for name in [one for one in os.environ if one.startswith("CHRONIKCTL_") or one in APP]:
        monkeypatch.delenv(name)
    set_all(CHRONIKCTL_CONFIG=str(tmp_path / "contexts"))
    monkeypatch.setattr(redirection, "active", [])
    monkeypatch.setattr(link, "_links", {})
    return set_all


@pytest.fixture
def current_context(tmp_path, export):
    (tmp_path / "contexts").write_text(json.dumps({"current": "ops", "contexts": {"ops": {"servers": "ops", "user": "root"}}}))
    export(CHRONIKCTL_PASSWORD="of root")


def used(client, registry):
    login = client.access.login
    of_registry = () if registry is None else (registry._addresses[0].host, "Authorization" in registry._headers)
    return Used(client._servers[0][0], login and login.password, *of_registry)


def topic(servers=None, registry=None):
    cluster = link.link_to(link.Destination(servers, registry, 30)).cluster
    return used(cluster.client(), cluster.registry())


def sql(servers=None, **arguments):
    source = connect({"bootstrap_servers": servers, **arguments}, None, 1)
    return used(source.client, source.registry and source.registry._client)


def session(common, **flags):
    return session_of({one.name: one.default for one in common} | flags)


def command(servers=None, **flags):
    cluster = session(RECORDS, servers=servers, **flags).cluster()
    return used(cluster.client(), cluster.registry())


@pytest.mark.parametrize("front_end", [topic, sql, command])
def test_an_argument_comes_before_the_variables_and_they_before_the_local_cluster(front_end, export):
    assert front_end() == LOCAL
    export(CHRONIK_URL="chronik://localhost")
    assert front_end() == Used("localhost", registry="127.0.0.1")
    export(CHRONIK_URL="chronik://app")
    assert front_end() == Used("app")
    export(**APP)
    assert front_end() == OF_APP
    assert front_end("other", registry="other-registry") == Used("other", None, "other-registry")
    assert not front_end("chronik://ann:hush@other").registry_has_login


def test_topics_never_follow_the_settings_of_an_operator(current_context, export):
    export(CHRONIKCTL_BOOTSTRAP_SERVERS="ops", CHRONIKCTL_REGISTRY="ops-registry", CHRONIKCTL_USER="root")
    assert topic() == LOCAL
    export(**APP)
    assert topic() == OF_APP
    assert sql() == Used("ops", "of root", "ops-registry", True)


def test_tools_keep_their_context_and_warn_if_the_variable_differs(current_context, export, capsys):
    export(**APP)
    assert topic() == OF_APP
    with pytest.warns(UserWarning, match="CHRONIK_URL names another cluster"):
        assert sql() == command() == Used("ops", "of root")
    assert "CHRONIK_URL names another cluster" in capsys.readouterr().err
    assert sql(context="ops") == Used("ops", "of root")
    export(CHRONIK_URL="chronik://ops")
    assert sql() == Used("ops", "of root")


def test_a_login_without_an_address_does_not_lead_sql_to_the_variable(export):
    export(**APP, CHRONIKCTL_USER="root", CHRONIKCTL_PASSWORD="of root")
    with pytest.warns(UserWarning, match="using the local cluster and not CHRONIK_URL"):
        assert sql() == Used("127.0.0.1", "of root", "127.0.0.1", True)


def test_the_login_of_a_command_replaces_that_of_the_variable(export):
    export(CHRONIK_URL="chronik://shop:secret@app?login_method=OAUTHBEARER;other", CHRONIKCTL_PASSWORD="of root")
    assert command(user="root") == Used("app", "of root")


def test_the_login_of_the_variable_goes_only_to_its_registry(export):
    export(**APP, CHRONIKCTL_REGISTRY="ops-registry")
    assert sql() == Used("app", "secret", "ops-registry", False)
    assert "Authorization" in session(REGISTRY).registry().client._headers
    assert "Authorization" not in session(REGISTRY, registry="ops-registry").registry().client._headers


@pytest.mark.parametrize(("operators", "password"), [("", "token"), ("app:9092", "token"), ("ops", None)])
def test_a_topic_takes_no_token_of_another_cluster(export, operators, password):
    export(CHRONIK_URL="chronik://app", CHRONIKCTL_BEARER_TOKEN="token", CHRONIKCTL_BOOTSTRAP_SERVERS=operators)
    assert topic().password == password
    assert topic("chronik://app?login_method=OAUTHBEARER").password == "token"


@pytest.mark.parametrize("url", ["chronik://ann:se/cret@app", "chronics://app"])
def test_a_wrong_variable_is_named_but_only_where_it_is_used(export, url):
    export(CHRONIK_URL=url)
    with pytest.raises(SqlError, match=r"^CHRONIK_URL") as wrong:
        sql()
    assert "cret" not in str(wrong.value)
    assert topic("other") == sql("other") == command("other") == Used("other")


@pytest.mark.parametrize("front_end", [topic, sql])
def test_a_test_cluster_replaces_every_source_and_gets_none_of_their_logins(front_end, current_context, export):
    export(**APP, CHRONIKCTL_BEARER_TOKEN="token")
    redirection.active.append(redirection.Redirection("test:2000", lambda: "chronik://test:2000", "test-registry"))
    assert front_end() == front_end("chronik://ann:hush@test:20001") == Used("test", None, "test-registry")
    assert front_end("chronik://ann:hush@test:2000").password == "hush"


def test_only_the_commands_have_the_client_id_of_kraft_ctl():
    assert connect({}, None, 1).client._client_id == "chronik"
    assert session(RECORDS).kafka()._client_id == "kraft-ctl"


def test_an_operators_brokers_keep_commands_from_the_applications_registry(export):
    export(**APP)
    assert session(REGISTRY, servers="ops").settings()["registry"] is None
