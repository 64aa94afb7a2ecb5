"""Flags, help and exit codes of `kraft-ctl`."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

import chronik
from chronik._kafka.client.errors import InvalidResponseError, RefusedError, UnreachableError, UnsupportedApiError, check
from chronik._kafka.errors import ErrorCode
from cli.ctl.app import app
from cli.ctl.command import Answer, Session, command, repeat
from cli.ctl.exits import CommandError, Exit, explain
from cli.help import help_text
from tools.harness.ports import free_ports

ROOT = Path(__file__).parents[4]
MODULES_MAX = 76
"""Besides those that Python and typer need anyway; most are files of commands. The protocol, the client and the broker would add hundreds."""


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.startswith("CHRONIKCTL_"):
            monkeypatch.delenv(name)


def commands(found: typer.Typer, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    yield path
    yield from ((*path, one.name) for one in found.registered_commands if one.name)
    for one in found.registered_groups:
        assert one.typer_instance is not None and one.name
        yield from commands(one.typer_instance, (*path, one.name))


@pytest.mark.parametrize("path", list(commands(app)), ids=" ".join)
def test_every_command_has_help(path: tuple[str, ...]) -> None:
    result = CliRunner().invoke(app, [*path, "--help"], prog_name="kraft-ctl")
    assert result.exit_code == 0, result.exception
    assert result.stdout.splitlines()[0] == (help_text(app, [*path, "--help"], "kraft-ctl") or "").splitlines()[0]
    if path and path[-1] not in {one.name for one in app.registered_groups}:
        assert "--format" in result.stdout


def test_the_list_of_commands_fits_on_a_terminal() -> None:
    result = CliRunner().invoke(app, ["--help"], env={"COLUMNS": "80"})
    _, _, commands_listed = result.stdout.partition("Everyday:")
    assert commands_listed and [line for line in commands_listed.splitlines() if line.endswith("...")] == []


def test_the_help_lists_each_command_once_and_the_everyday_ones_first() -> None:
    _, _, listed = CliRunner().invoke(app, ["--help"]).stdout.partition("Everyday:")
    names = [line.split()[0] for line in listed.splitlines() if line.startswith("  ")]
    assert names[:3] == ["topic", "produce", "consume"]
    assert sorted(names) == sorted(path[0] for path in commands(app) if len(path) == 1)


@pytest.mark.parametrize("path", [[], ["topic"], ["topic", "consume"]])
def test_the_help_has_its_short_flag(path: list[str]) -> None:
    short, long = (CliRunner().invoke(app, [*path, flag]) for flag in ("-h", "--help"))
    assert (short.exit_code, short.stdout) == (0, long.stdout)


def test_the_version_is_printed() -> None:
    assert chronik.__version__ in CliRunner().invoke(app, ["--version"]).stdout


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("-b k:1 topic list --internal", "topic list -b k:1 --internal"),
        ("topic --format=json --user topic list", "topic list --format=json --user topic"),
        ("-b k:1 -a k:2 health", "health -b k:1 -a k:2"),
        ("-b k:1 health", "health -b k:1"),
        ("--command-config f mirror create m", "mirror create --cluster-config f m"),
        ("produce t -b k:1 -- --user", "produce t -b k:1 -- --user"),
    ],
)
def test_common_flags_may_precede_the_command(typed: str, meant: str) -> None:
    assert typer.main.get_command(app)._with_flags_last(typed.split()) == meant.split()


def test_help_for_a_reader_that_has_exited_ends_without_a_traceback() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    done = subprocess.run(
        [sys.executable, "-c", "from cli.ctl.app import main; main()", "--help"], stdout=writer, stderr=subprocess.PIPE, check=False
    )
    os.close(writer)
    assert (done.returncode, done.stderr) == (0, b"")


def test_help_imports_little() -> None:
    """Counts modules instead of time, which depends on the machine."""
    if "rich" in subprocess.run([sys.executable, "-c", "import sys, typer; print(*sys.modules)"], capture_output=True, text=True).stdout.split():
        pytest.skip("this version of typer imports rich by itself")
    code = (
        "import functools, sys, typer.main, urllib.parse; before = len(sys.modules)\n"
        "typer.main.get_command = functools.cache(typer.main.get_command)\n"
        "from cli.ctl.app import main; lines = sys.argv[1:]\n"
        "for line in lines: sys.argv = ['kraft-ctl', *line.split(), '--help']; main()\n"
        "heavy = [name for name in sys.modules if name.split('.')[0] in ('broker', 'raft', 'wal', 'rich', 'asyncio', 'pydantic')]\n"
        "print(len(sys.modules) - before, *heavy)"
    )
    paths = [" ".join(path) for path in commands(app)]
    done = subprocess.run([sys.executable, "-c", code, *paths], capture_output=True, text=True, check=True)
    assert done.stdout.count("Usage: kraft-ctl") == len(paths)
    count, *heavy = done.stdout.splitlines()[-1].split()
    assert heavy == [] and int(count) < MODULES_MAX


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (UnreachableError("down"), Exit.UNREACHABLE),
        (RefusedError("topic a", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), Exit.NOT_FOUND),
        (RefusedError("group a", ErrorCode.GROUP_ID_NOT_FOUND), Exit.NOT_FOUND),
        (RefusedError("topic a", ErrorCode.TOPIC_AUTHORIZATION_FAILED), Exit.DENIED),
        (RefusedError("cluster", 31), Exit.DENIED),
        (RefusedError("topic a", ErrorCode.TOPIC_ALREADY_EXISTS), Exit.FAILED),
        (UnsupportedApiError("old"), Exit.FAILED),
        (InvalidResponseError("garbage"), Exit.FAILED),
        (FileNotFoundError(2, "No such file or directory", "records.txt"), Exit.USAGE),
        (CommandError(Exit.DENIED, "no"), Exit.DENIED),
        (KeyError("a mistake of ours"), None),
    ],
)
def test_exit_codes(error: Exception, code: Exit | None) -> None:
    found = explain(error)
    assert (found.code if found is not None else None) == code


def test_a_timeout_is_an_unknown_result() -> None:
    """Never "failed": the broker may still do it."""
    with pytest.raises(UnreachableError, match=r"create topic a: .* may still be made"):
        check(ErrorCode.REQUEST_TIMED_OUT, "create topic a")


def test_no_broker_is_exit_code_3() -> None:
    (port,) = free_ports(1)
    result = CliRunner().invoke(app, ["topic", "list", "-b", f"127.0.0.1:{port}"])
    assert result.exit_code == Exit.UNREACHABLE and result.stdout == ""
    assert result.stderr.startswith("error: no broker can be reached") and "--bootstrap-server" in result.stderr


def test_watching_repeats_a_command_until_ctrl_c(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cli.ctl.command.WATCH_S", 0)
    results = iter([Exit.OK, Exit.UNREACHABLE, Exit.FAILED])

    def once() -> int:
        found = next(results, None)
        if found is None:
            raise KeyboardInterrupt
        return found

    assert repeat(once) == Exit.FAILED
    assert repeat(lambda: Exit.USAGE) == Exit.USAGE


def test_completion_without_a_cluster_prints_nothing() -> None:
    (port,) = free_ports(1)
    words = {"_KRAFT_CTL_COMPLETE": "complete_bash", "COMP_WORDS": "kraft-ctl topic describe o", "COMP_CWORD": "3"}
    result = CliRunner().invoke(app, [], prog_name="kraft-ctl", env={**words, "CHRONIKCTL_BOOTSTRAP_SERVERS": f"127.0.0.1:{port}"})
    assert (result.exit_code, result.output.strip()) == (0, "")


def test_the_page_shows_every_command() -> None:
    page = (ROOT / "docs" / "reference" / "commands.md").read_text()
    groups = {one.name for one in app.registered_groups}
    assert [path for path in commands(app) if path and path[-1] not in groups and " ".join(path) not in page] == []


@pytest.mark.parametrize(
    "arguments",
    [
        ["topic", "list", "--format", "xml"],
        ["topic", "list", "-b", "localhost:port"],
        ["topic", "create", "a", "--config", "retention"],
        ["topic", "alter", "a"],
        ["topic", "nonsense"],
        ["group", "reset", "a"],
        ["group", "reset", "a", "--to-latest", "--to-earliest"],
        ["config", "show", "queue", "a"],
        ["consume", "a", "--last", "1", "--from-offset", "1"],
        ["consume", "a", "--show", "size"],
        ["produce", "a", "--compression", "rar"],
    ],
    ids=" ".join,
)
def test_wrong_usage_is_exit_code_2(arguments: list[str]) -> None:
    (port,) = free_ports(1)  # a case that becomes valid must not reach a cluster on the default ports
    nowhere = {f"CHRONIKCTL_{name}": f"127.0.0.1:{port}" for name in ("BOOTSTRAP_SERVERS", "ADMIN", "REGISTRY")}
    result = CliRunner().invoke(app, arguments, env=nowhere)
    assert result.exit_code == Exit.USAGE and result.stdout == "" and "rror: " in result.stderr


def test_a_command_gets_its_own_flags_and_a_session_of_the_others() -> None:
    app = typer.Typer()
    seen = []

    @command(app, "count")
    def count(session: Session, number: int, twice: bool = False) -> Answer:
        """Count."""
        seen.append((session.output_format, session.timeout_s, number, twice))
        return Answer({"number": number}, [f"number {number}"], Exit.FAILED)

    result = CliRunner().invoke(app, ["3", "--twice", "--format", "yaml", "--timeout", "2"])
    assert (result.exit_code, result.stdout, seen) == (Exit.FAILED, "number: 3\n", [("yaml", 2.0, 3, True)])
    assert CliRunner().invoke(app, ["3"], env={"CHRONIKCTL_FORMAT": "json"}).stdout == '{\n  "number": 3\n}\n'
    assert CliRunner().invoke(app, ["3"]).stdout == "number 3\n"
