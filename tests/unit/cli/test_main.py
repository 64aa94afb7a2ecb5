"""The command line: commands, exit codes, one-line errors."""

import asyncio
import errno
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

from broker.config import single_node
from broker.network.listener import ListenError
from broker.version import VERSION, describe
from chronik._base.errors import DataDirectoryError, FlushError, InvariantError
from cli import start as start_module
from cli.app import app
from cli.config import load, node_config
from cli.exits import Exit, StartError, check_port, explain, next_command
from cli.main import START_FLAGS, main, parse_simple_start, with_default_command
from cli.start import notify_ready, prepare_directory
from cli.testing.ports import Reservation
from raft.transport.options import TransportError
from tools.harness.ports import free_ports

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch):
    for name in list(os.environ):
        if name.startswith("CHRONIK_"):
            monkeypatch.delenv(name)


def run_main(arguments, capsys):
    with pytest.raises(SystemExit) as caught:
        main(arguments)
    captured = capsys.readouterr()
    return caught.value.code or 0, captured.out, captured.err


def test_version():
    for arguments in (["version"], ["--version"]):
        result = CliRunner().invoke(app, arguments)
        assert (result.exit_code, result.stdout.strip()) == (0, describe())
    assert re.match(rf"chronik-server {re.escape(VERSION)} \(Kafka protocol [0-9.]+, Raft protocol [0-9]+", describe())


@pytest.mark.parametrize("command", [[], ["start"], ["dev"], ["debug"], ["config"]])
def test_help_is_printed(command):
    result = CliRunner().invoke(app, [*command, "--help"])
    assert result.exit_code == 0 and "Usage: " in result.stdout, result.exception


def test_no_command_means_start():
    assert with_default_command([]) == ["start"]
    assert with_default_command(["--kafka-port", "1"]) == ["start", "--kafka-port", "1"]
    assert with_default_command(["--version"]) == ["--version"]
    assert with_default_command(["dev"]) == ["dev"]


def test_the_simple_parser_of_start_agrees_with_the_full_one(monkeypatch, capsys, tmp_path):
    path = tmp_path / "chronik.toml"
    path.write_text("")
    arguments = ["start", "--config", str(path)]
    values = {"int": "7", "text": "1.2.3.4:9"}
    special = {"log": "debug", "log_format": "json", "kafka_host": "a", "admin_host": "b", "workers.count": "2"}
    for flag, key in START_FLAGS.items():
        arguments += [flag, special.get(key, values["int"] if "port" in flag or "id" in flag else values["text"])]
    arguments[arguments.index("--admin-port") + 1] = "8"
    assert parse_simple_start(arguments)[0] == str(path)
    seen = []
    monkeypatch.setattr(start_module, "run", lambda settings: seen.append(settings) or Exit.OK)
    assert run_main(arguments, capsys)[0] == 0
    assert CliRunner().invoke(app, arguments).exit_code == 0
    assert seen[0] == seen[1]
    assert all(seen[0].origins[key] == "flag" for key in START_FLAGS.values())
    for other in (
        ["start", "--help"],
        ["start", "--kafka-port", "1", "--kafka-port", "2"],
        ["start", "--seed", "1@a:1"],
        ["start", "--log", "--help"],
        ["dev"],
    ):
        assert parse_simple_start(other) is None


def test_start_passes_its_flags_on(monkeypatch, capsys):
    seen = []
    monkeypatch.setattr(start_module, "run", lambda settings: seen.append(settings) or Exit.DATA_DIRECTORY)
    arguments = [
        "--kafka-port",
        "1234",
        "--seed",
        "1@a:1",
        "--seed",
        "2@b:2",
        "--set",
        "cluster.raft.max_in_flight=5",
        "--kafka-setting",
        "num.partitions=3",
    ]
    assert run_main(arguments, capsys)[0] == Exit.DATA_DIRECTORY
    settings = seen[0]
    assert (settings.values["kafka_port"], settings.origins["kafka_port"]) == (1234, "flag")
    assert settings.values["cluster.seed_nodes"] == ("1@a:1", "2@b:2")
    assert (settings.values["cluster.raft.max_in_flight"], settings.kafka) == (5, {"num.partitions": "3"})


def test_configuration_errors_print_one_line_per_problem(tmp_path, capsys):
    path = tmp_path / "chronik.toml"
    path.write_text('kafka_prt = 1\n[cluster]\nseed_nodes = ["node1:9093"]\n')
    code, out, err = run_main(["config", "check", "--config", str(path)], capsys)
    assert (code, out) == (Exit.USAGE, "")
    assert err == f"error: unknown key 'kafka_prt' ({path}); did you mean 'kafka_port'?\n"
    path.write_text('[cluster]\nseed_nodes = ["node1:9093"]\n')
    assert run_main(["start", "--config", str(path)], capsys)[2] == "error: seed_nodes entry 'node1:9093' has no node id; write '1@node1:9093'\n"
    path.write_text("kafka_port = 9192\n")
    assert run_main(["config", "check", "--config", str(path)], capsys)[:2] == (0, f"configuration is valid ({path})\n")
    code, out, _ = run_main(["config", "print", "--origin", "--config", str(path)], capsys)
    assert f"kafka_port = 9192  # {path}" in out.splitlines()
    assert run_main(["start", "--set", "x"], capsys)[2] == "error: --set 'x' is not name=value\n"


def test_dev_refuses_unknown_kafka_settings(capsys):
    code, _, err = run_main(["dev", "--kafka-setting", "num.partition=3"], capsys)
    assert (code, err) == (Exit.USAGE, "error: unknown Kafka setting 'num.partition' (flag); did you mean 'num.partitions'?\n")
    assert run_main(["dev", "--format", "xml"], capsys)[2] == "error: --format is 'xml', but must be one of text, json\n"


def test_debug_refuses_a_missing_path(capsys):
    code, _, err = run_main(["debug", "wal-dump", "--path", "/does/not/exist"], capsys)
    assert code == Exit.USAGE
    assert err.startswith("error: /does/not/exist does not exist; ")


def test_a_port_in_use_is_reported_with_the_process_that_uses_it():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(StartError) as caught:
            check_port("127.0.0.1", port, "--kafka-port")
    assert caught.value.code == Exit.PORT_IN_USE
    assert str(caught.value).startswith(f"Port {port} already in use by pid {os.getpid()} (")
    assert str(caught.value).endswith("); stop it or choose another with --kafka-port")
    check_port("127.0.0.1", port, "--kafka-port")


def test_a_port_used_by_an_outgoing_connection_is_reported():
    with closing(Reservation(1)) as reserved:
        (port,) = reserved.ports  # of a range that connections of other processes do not use
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname(), source_address=("127.0.0.1", port)),
        pytest.raises(StartError, match=f"Port {port} already in use by an outgoing connection of pid {os.getpid()}"),
    ):
        check_port("127.0.0.1", port, "--kafka-port")


def test_an_unusable_data_directory_is_refused(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(StartError, match=r"Data directory .* is not usable: Not a directory; make it writable") as caught:
        prepare_directory(single_node(tmp_path / "file" / "data"))
    assert caught.value.code == Exit.DATA_DIRECTORY
    prepare_directory(single_node(tmp_path / "data"))
    assert list((tmp_path / "data").iterdir()) == []


def test_known_errors_in_exception_groups_are_explained():
    group = BaseExceptionGroup("x", [ValueError("y"), BaseExceptionGroup("z", [DataDirectoryError("locked by pid 5")])])
    assert (explain(group).code, str(explain(group))) == (Exit.DATA_DIRECTORY, "locked by pid 5")
    assert explain(FlushError("fsync failed")).code == Exit.DISK
    assert explain(OSError(98, "Port 1 already in use")).code == Exit.PORT_IN_USE
    assert explain(TransportError("cannot listen")).code == explain(ListenError("cannot listen")).code == Exit.PORT_IN_USE
    assert explain(OSError(28, "x")).code == Exit.DISK
    assert str(explain(OSError(28, "x", "/data/journal"))) == "/data/journal: the disk is full; free at least 256 MiB, then start again"
    unreadable = explain(OSError(5, "Input/output error", "/d/journal/journal_1"))
    assert unreadable.code == Exit.DISK and "/d/journal/journal_1" in str(unreadable)
    assert "/d/wal: the file system is read-only" in str(explain(OSError(errno.EROFS, "x", "/d/wal")))
    assert explain(OSError(errno.EDQUOT, "x")).code == Exit.DISK
    assert explain(PermissionError(13, "x", "/f")).code == Exit.DATA_DIRECTORY
    assert explain(InvariantError("x")) is None
    assert explain(ValueError("x")) is None


@pytest.fixture
def settings(tmp_path, monkeypatch):
    ports = free_ports(2)
    flags = {"data_dir": str(tmp_path / "data"), "kafka_port": ports[0], "admin_port": ports[1], "kafka_host": "127.0.0.1", "admin_host": "127.0.0.1"}
    monkeypatch.setattr(start_module.logs, "configure", lambda *_, **__: None)
    return load(flags, {}, None)


async def test_sigterm_shuts_the_node_down(settings):
    stopped = []

    async def run_node(config, on_ready, serve_admin, on_budget):
        on_ready()
        os.kill(os.getpid(), signal.SIGTERM)
        try:
            await asyncio.Event().wait()
        finally:
            stopped.append(config.node_id)

    assert await start_module._supervise(node_config(settings), run_node, notify_ready) == Exit.OK
    assert stopped == [1]


@pytest.mark.parametrize(("worker", "echo_s", "expected"), [(None, 0, [Exit.INTERRUPTED]), (0, 0, []), (None, 60, [])])
async def test_a_second_sigterm_ends_a_node_at_once_but_not_a_worker_and_not_as_an_echo(settings, monkeypatch, worker, echo_s, expected):
    exits, handlers = [], {}
    monkeypatch.setattr("chronik._echoes.ECHO_S", echo_s)
    monkeypatch.setattr(os, "_exit", exits.append)
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", lambda number, handler, _: handlers.update({number: handler}))

    async def run_node(*_):
        for _ in range(2):
            handlers[signal.SIGTERM]("SIGTERM")

    await start_module._supervise(replace(node_config(settings), worker=worker), run_node, notify_ready)
    assert exits == expected


@pytest.mark.parametrize("has_data", [False, True])
def test_a_start_that_fails_does_not_decide_on_kafka_setup(settings, monkeypatch, has_data):
    def marked_after(obeys, ready):
        settings.put("kafka_setup", obeys, "test")
        monkeypatch.setattr(start_module, "_run_loop", lambda config, run_node, on_ready, load_again: (ready and on_ready()) or 0)
        assert start_module.run(settings) == 0
        return (directory / "kafka-setup").exists()

    directory = node_config(settings).data_dir
    directory.mkdir(parents=True, exist_ok=True)
    if has_data:
        (directory / "node.json").touch()
    assert marked_after(obeys=True, ready=False) != has_data
    assert not marked_after(obeys=False, ready=True)
    assert marked_after(obeys=True, ready=True)


def test_an_unexpected_error_is_logged_with_its_traceback(settings, monkeypatch, caplog):
    def broken(*_):
        raise RuntimeError("boom")

    monkeypatch.setattr(start_module, "_run_loop", broken)
    assert start_module.run(settings) == Exit.UNEXPECTED
    assert "Stopped by an unexpected error: RuntimeError: boom" in caplog.text

    def locked(*_):
        raise DataDirectoryError("in use by pid 7")

    monkeypatch.setattr(start_module, "_run_loop", locked)
    caplog.clear()
    assert start_module.run(settings) == Exit.DATA_DIRECTORY
    assert "in use by pid 7" in caplog.text
    assert "Traceback" not in caplog.text


def test_readiness_is_reported_to_systemd_and_to_the_pipe(tmp_path, monkeypatch):
    reading, writing = os.pipe()
    address = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
        notify.bind(address)
        monkeypatch.setenv("NOTIFY_SOCKET", address)
        monkeypatch.setenv("CHRONIK_READY_FD", str(writing))
        notify_ready()
        assert notify.recv(100) == b"READY=1"
    assert os.read(reading, 100) == b"ready\n"
    assert os.read(reading, 100) == b""
    assert "CHRONIK_READY_FD" not in os.environ
    os.close(reading)


def test_start_imports_neither_the_admin_libraries_nor_rich():
    code = (
        "import sys, cli.main, cli.start; print(sorted({'fastapi', 'uvicorn', 'rich', 'pydantic', 'prometheus_client', 'psutil'} & set(sys.modules)))"
    )
    result = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=60, check=True)
    assert result.stdout.strip() == "[]"


def test_the_next_command_can_be_pasted(tmp_path, monkeypatch):
    """`chronik` alone fails for everybody who has started a program in `.venv/bin`."""
    monkeypatch.chdir(tmp_path)
    script = tmp_path / ".venv" / "bin" / "chronik"
    script.parent.mkdir(parents=True)
    script.touch(mode=0o755)
    monkeypatch.setenv("PATH", "/usr/bin")
    monkeypatch.setattr("sys.argv", [".venv/bin/chronik-server", "dev"])
    assert next_command("start", "--config", "my node.toml") == ".venv/bin/chronik start --config 'my node.toml'"
    monkeypatch.setenv("PATH", f"{script.parent}:/usr/bin")
    monkeypatch.setattr("sys.argv", [str(script), "dev"])
    assert next_command("start") == "chronik start"


def test_the_next_command_without_an_installed_script_names_the_program(tmp_path, monkeypatch):
    monkeypatch.setattr("sys.argv", ["chronik/__main__.py", "dev"])
    monkeypatch.setattr("sys.executable", str(tmp_path / "python"))
    assert next_command("start") == shlex.join([sys.executable, "-m", "chronik._command", "start"])
