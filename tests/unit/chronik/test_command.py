"""`chronik` leads to the commands of all three programs."""

import os
import subprocess
import sys
from random import Random

import pytest
import typer

import chronik
from chronik._command import __main__ as entry
from chronik._command import catalog
from chronik._packages import CHECKOUT
from cli.app import app as server_app
from cli.ctl.app import COMMON_FLAGS
from cli.ctl.app import app as ctl_app

pytestmark = pytest.mark.area("commands")


@pytest.fixture
def route(monkeypatch):
    """Returns the program that a command line reaches, with its arguments."""
    calls = []
    for program in ("application", "server", "ctl"):
        monkeypatch.setattr(entry, f"_run_{program}", lambda arguments, program=program, **_: calls.append([program, *arguments]))

    def route(line):
        monkeypatch.setattr(sys, "argv", ["chronik", *line.split()])
        entry.main()
        return " ".join(calls.pop()) if calls else None

    return route


@pytest.fixture
def run(tmp_path):
    """Runs a script like the installed one, and returns all that it prints."""
    script = tmp_path / "chronik"
    script.write_text("from chronik._command.__main__ import main\nmain()\n")

    def run(line, stdout=subprocess.PIPE, **variables):
        variables = {**os.environ, "PYTHONPATH": str(CHECKOUT), "CHRONIKCTL_CONFIG": str(tmp_path / "contexts.json"), **variables}
        command = [sys.executable, script, *line.split()]
        done = subprocess.run(command, cwd=tmp_path, env=variables, stdout=stdout, stderr=subprocess.PIPE, text=True, check=False)
        return (done.stdout or "") + done.stderr

    return run


def test_the_catalog_has_each_command_of_each_program_once():
    server = dict(typer.main.get_command(server_app).commands)
    ctl = dict(typer.main.get_command(ctl_app).commands)
    assert set(server.pop("config").commands) == set(catalog.SERVER_CONFIG_ACTIONS)
    assert set(ctl.pop("config").commands) == set(catalog.CTL_CONFIG_ACTIONS)
    assert set(server) == set(catalog.SERVER_COMMANDS)
    assert sorted(catalog.COMMANDS) == sorted([*catalog.APPLICATION_COMMANDS, *server, *ctl, "config"])
    for name, command in (server | ctl).items():
        assert name == "dev" or catalog.COMMANDS[name] == command.get_short_help_str(80)
    assert max(map(len, catalog.help_text().splitlines())) <= 80


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("run dev", "application run dev"),
        ("--log-level debug run shop", "application run shop --log-level debug"),
        ("outbox status", "application outbox status"),
        ("dev -h", "server dev --help"),
        ("--format json dev", "server dev --format json"),
        ("--env-file=.env debug wal-stats", "server debug wal-stats --env-file=.env"),
        ("config --env-file set check", "server config check --env-file set"),
        ("config --context check show topic print", "ctl config --context check show topic print"),
        ("--context dev lag", "ctl --context dev lag"),
        ("produce orders --key -h", "ctl produce orders --key -h"),
    ],
)
def test_a_command_line_reaches_its_program(route, line, expected):
    assert route(line) == expected


def test_the_value_of_a_leading_flag_is_never_the_command(route):
    random = Random(1)
    values = [*catalog.COMMANDS, *entry.OWN_FLAGS, "a=b"]
    for _ in range(300):
        flags = [flag + random.choice(" =") + random.choice(values) for flag in random.sample(COMMON_FLAGS, random.randint(1, 3))]
        line = " ".join([*flags, "lag"])
        assert route(line) == f"ctl {line}"


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("", "Begin with `chronik dev`"),
        ("--data-dir data", "the command is missing"),
        ("--context", "the command is missing"),
        ("stats", "the most similar is `chronik status`"),
        ("--reload run shop", "write --reload after it"),
        ("wal-dump", "write `chronik debug wal-dump`"),
        ("stop", "Ctrl-C or SIGTERM stops"),
        ("gateway", "there is no command 'gateway'"),
    ],
)
def test_without_a_known_command_nothing_runs(route, capsys, line, text):
    with pytest.raises(SystemExit, match="2"):
        route(line)
    assert text in capsys.readouterr().err


def test_the_version_flag_prints_only_the_number(route, capsys):
    route("--version")
    assert capsys.readouterr().out == f"{chronik.__version__}\n"


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("dev --nonsense", "Usage: chronik dev"),
        ("acl add -h", "For example: chronik acl add"),
        ("--context dev lag", "see `chronik context list`"),
        ("help", "Begin with `chronik dev`"),
        ("help topic create", "Usage: chronik topic create"),
        ("sql --help", "'amount=decimal(18,2)'"),
        ("config --help", "\n  check "),
    ],
)
def test_usage_and_hints_name_chronik(run, line, text):
    output = run(line)
    assert text in output
    assert "kraft-ctl" not in output and "chronik-server" not in output


def test_the_shell_completes_all_commands(run):
    output = run("", _CHRONIK_COMPLETE="complete_bash", COMP_WORDS="chronik ", COMP_CWORD="1")
    assert sorted(output.split()) == sorted(catalog.COMMANDS)


def test_the_help_imports_no_program(run):
    output = run("--help", PYTHONPROFILEIMPORTTIME="1")
    assert "chronik._command.catalog" in output
    assert "typer" not in output and "chronik._topics" not in output


def test_the_reader_of_the_help_may_leave(run):
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "wb") as pipe:
        assert run("--help", stdout=pipe) == ""
