"""One address serves every command: which address a command contacts first. No connection is opened."""

from __future__ import annotations

import socket

import pytest
import typer
from typer.testing import CliRunner

from cli.ctl.app import app
from cli.ctl.exits import Exit
from cli.ctl.finding import Told

NAMED, OTHER = ("named", 1), ("other", 2)
LOCAL_ONLY = {"context set", "context use", "context list", "context delete"}
ARGUMENTS = {
    "acl add": "ann --operation read --topic t",
    "acl remove": "ann --operation read --topic t",
    "backup restore": "--subject s --at 1h",
    "config set": "topic t a=b",
    "config show": "topic t",
    "config unset": "topic t a",
    "group reset": "g --to-earliest",
    "mirror alter": "m --topics t",
    "mirror create": "m --from source:3",
    "quota set": "--for-user ann producer_byte_rate=1",
    "quota unset": "--for-user ann producer_byte_rate",
    "reassign": "t --replicas 1",
    "schema get": "s",
    "task limit": "1 --at-a-time 1",
    "topic alter": "t --partitions 2",
    "topic delete-records": "t --all",
    "verify-data": "--node 1",
}
"""For commands that do not get as far as a connection with a "1" for each required value."""


def leaves(command, words=()):
    if not hasattr(command, "commands"):
        return {" ".join(words): command}
    return {name: leaf for word, inner in command.commands.items() for name, leaf in leaves(inner, (*words, word)).items()}


COMMANDS = leaves(typer.main.get_command(app))


@pytest.fixture
def contacted(monkeypatch, tmp_path):
    addresses = []

    def refuse(address, *_, **__):
        addresses.append(tuple(address))
        raise ConnectionRefusedError(111, "Connection refused")

    monkeypatch.setattr(socket, "create_connection", refuse)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "1").write_text("a=b\n")
    return addresses


def ctl(line, **variables):
    return CliRunner().invoke(app, line.split(), input="a long password\n", env=variables, catch_exceptions=False)


def line_of(name):
    required = [one for one in COMMANDS[name].params if one.required]
    values = " ".join(f"{one.opts[0]} 1" if one.param_type_name == "option" else "1" for one in required)
    yes = "--yes" if any("--yes" in one.opts for one in COMMANDS[name].params) else ""
    return f"{name} {ARGUMENTS.get(name, values)} {yes} --timeout 0.1"


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - LOCAL_ONLY))
def test_every_command_contacts_only_the_named_brokers(name, contacted):
    def check(flags="", **variables):
        contacted.clear()
        done = ctl(f"{line_of(name)} {flags}", **variables)
        assert set(contacted) == {NAMED}, done.output

    check("-b named:1", CHRONIK_URL="chronik://other:2")
    check(CHRONIK_URL="chronik://named:1")
    ctl("context set prod -b named:1")
    check("--context prod")


@pytest.mark.parametrize(
    ("line", "variables", "expected"),
    [
        ("user list --admin named:1", {"CHRONIK_URL": "other:2", "CHRONIKCTL_BOOTSTRAP_SERVERS": "other:2"}, NAMED),
        ("-b other:2 -a named:1 user list", {}, NAMED),
        ("user list", {"CHRONIKCTL_ADMIN": "named:1", "CHRONIKCTL_BOOTSTRAP_SERVERS": "other:2"}, NAMED),
        ("user list", {"CHRONIKCTL_BOOTSTRAP_SERVERS": "named:1", "CHRONIK_URL": "other:2"}, NAMED),
        ("user list -b named:1", {"CHRONIKCTL_ADMIN": "other:2", "CHRONIKCTL_BOOTSTRAP_SERVERS": "named:1"}, NAMED),
        ("user list --token secret", {"CHRONIK_URL": "named:1"}, NAMED),
        ("topic list --user ann", {"CHRONIK_URL": "chronik://shop:secret@named:1", "CHRONIKCTL_PASSWORD": "hush"}, NAMED),
        ("schema list -b named:1", {"CHRONIKCTL_REGISTRY": "other:2", "CHRONIK_REGISTRY_URL": "other:2"}, NAMED),
        ("schema list", {"CHRONIKCTL_BOOTSTRAP_SERVERS": "named:1", "CHRONIK_URL": "other:2", "CHRONIK_REGISTRY_URL": "other:2"}, NAMED),
        ("schema list", {"CHRONIKCTL_BOOTSTRAP_SERVERS": "other:2", "CHRONIK_URL": "other:2", "CHRONIK_REGISTRY_URL": "named:1"}, NAMED),
        ("schema list --user ann", {"CHRONIK_REGISTRY_URL": "https://named:1", "CHRONIKCTL_PASSWORD": "hush"}, NAMED),
        ("schema list --user ann", {"CHRONIKCTL_ADMIN": "named:1", "CHRONIK_REGISTRY_URL": "https://other:2", "CHRONIKCTL_PASSWORD": "hush"}, NAMED),
        ("backup restore --subject s --at 1h --admin named:1", {}, NAMED),
        ("term", {}, ("127.0.0.1", 8080)),
        ("term", {"CHRONIK_REGISTRY_URL": "other:2"}, ("127.0.0.1", 8080)),
    ],
)
def test_a_flag_comes_before_a_variable_and_an_http_address_before_the_brokers(line, variables, expected, contacted):
    done = ctl(line, **variables)
    assert done.exit_code == Exit.UNREACHABLE, done.output
    assert expected in contacted
    assert OTHER not in contacted


def test_the_admin_address_of_the_current_context_stays_in_use(contacted):
    ctl("context set prod -b named:9 --admin named:1")
    ctl("context use prod")
    done = ctl("user list", CHRONIKCTL_BOOTSTRAP_SERVERS="other:2")
    assert set(contacted) == {NAMED}
    assert "CHRONIKCTL_BOOTSTRAP_SERVERS names another cluster" in done.output


@pytest.mark.parametrize("context", ["-b named:1", "--admin named:1"])
def test_the_token_of_a_context_follows_no_other_brokers(context, contacted):
    ctl(f"context set prod {context} --token secret")
    assert ctl("user list --context prod -b other:2").exit_code == Exit.USAGE
    assert not contacted


@pytest.mark.parametrize(
    ("line", "admin_url", "is_here", "is_refused"),
    [
        ("user list -b chroniks://named:9 --token secret", "http://:1", False, True),
        ("user create ann -b chroniks://named:9", "http://:1", False, True),
        ("user list -b chroniks://named:9", "http://:1", False, False),
        ("user list -b chroniks://named:9 --token secret", "https://:1", False, False),
        ("user list -b chroniks://named:9 --token secret", "http://:1", True, False),
        ("user list -b chroniks://named:9 --token secret --admin http://named:1", "http://:1", False, False),
        ("user list -b named:9 --token secret", "http://:1", False, False),
    ],
)
def test_brokers_with_tls_lead_no_secret_to_a_port_without_it(line, admin_url, is_here, is_refused, contacted, monkeypatch):
    def ask_broker(broker, access, _timeout_s):
        return Told(broker, "cluster", admin_url, has_tls=access.tls is not None)

    monkeypatch.setattr("cli.ctl.finding.ask_broker", ask_broker)
    monkeypatch.setattr("cli.ctl.finding.is_this_machine", lambda _: is_here)
    done = ctl(line)
    assert ("unencrypted, add --admin http://named:1" in done.output) == is_refused
    assert set(contacted) == (set() if is_refused else {NAMED})


def test_a_registry_alone_does_not_lift_the_check_of_the_admin_address(contacted, monkeypatch):
    monkeypatch.setattr("cli.ctl.command._fingerprint_of_brokers", lambda _: "local")
    done = ctl("topic delete t --yes --timeout 0.1", CHRONIKCTL_ADMIN="named:1", CHRONIK_REGISTRY_URL="other:2")
    assert done.exit_code == Exit.USAGE, done.output
    assert set(contacted) == {NAMED}


def test_a_login_beside_another_clusters_admin_address_goes_nowhere(contacted):
    done = ctl("topic list", CHRONIK_URL="named:1", CHRONIKCTL_ADMIN="other:2", CHRONIKCTL_USER="root", CHRONIKCTL_PASSWORD="hush")
    assert done.exit_code == Exit.USAGE
    assert "name the brokers with --bootstrap-server" in done.output
    assert not contacted


@pytest.mark.parametrize(("variable", "expected"), [("127.0.0.1:19092", ("127.0.0.1", 8080)), ("named:1", NAMED)])
def test_in_a_container_a_variable_with_loopback_means_its_node(variable, expected, contacted, monkeypatch):
    monkeypatch.setattr("cli.local_node.read_note", lambda: {"own_host": "node1"})
    ctl("health", CHRONIKCTL_BOOTSTRAP_SERVERS=variable)
    assert expected in contacted
