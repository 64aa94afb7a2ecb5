"""`--env-file` and the name `kraft-server`."""

from __future__ import annotations

import os
import sys

import pytest

from cli import env_file
from cli.config import ConfigError
from cli.main import main


def read(tmp_path, content, **env):
    path = tmp_path / "node.env"
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    assert env_file.apply([str(path)], env) == []
    del env[env_file.TAKEN]
    return env


def printed(capsys, *arguments):
    with pytest.raises(SystemExit) as ended:
        main(arguments)
    assert not ended.value.code
    return capsys.readouterr().out


@pytest.fixture
def own_environment(monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))
    monkeypatch.setattr("broker.io.interpreter.pause_collector", lambda: None)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_files_of_every_editor(tmp_path, encoding, line_end):
    text = "A=1\n\n# note\nexport B = 'ü x'\nC=\"two\nlines\"".replace("\n", line_end)
    assert read(tmp_path, text.encode(encoding)) == {"A": "1", "B": "ü x", "C": "two\nlines"}


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("pa$$word#1", "pa$$word#1"),
        ("9092 # the port", "9092"),
        (r"C:\new\table", r"C:\new\table"),
        (r'"C:\\new"', r"C:\new"),
        ('a.Module required username="u" password="p=";', 'a.Module required username="u" password="p=";'),
        ("${file:/run/secrets:password}", "${file:/run/secrets:password}"),
        ("${HOST}:9093", "node1:9093"),
        ("${NO_SUCH:-1}", "1"),
        ("'${HOST}'", "${HOST}"),
        ("", ""),
    ],
)
def test_values(tmp_path, written, value):
    assert read(tmp_path, f"HOST=node1\nA={written}\n")["A"] == value


@pytest.mark.parametrize(
    "line", ["A: s3cret", "set A=s3cret", '$env:A="s3cret"', 'A="s3cret', 'A="s3cret" x', "A=${s3cret}", r'A="C:\new\s3cret"', "[s3cret]"]
)
def test_a_bad_line_is_named_but_not_shown(tmp_path, line):
    with pytest.raises(ConfigError, match=r"node\.env line 4") as refused:
        read(tmp_path, f"B=1\n\n\n{line}\n")
    assert "s3cret" not in str(refused.value).replace(str(tmp_path), "")


def test_the_environment_beats_the_last_file_which_beats_the_first(tmp_path):
    (tmp_path / "1").write_text("A=1\nB=1\nC=1\nEMPTY=1\nPASSED_ON\n")
    (tmp_path / "2").write_text("A=2\nB=2\nD=${A}${B}\n")
    env = {"A": "own", "EMPTY": ""}
    env_file.apply([str(tmp_path / "1"), str(tmp_path / "2")], env)
    del env[env_file.TAKEN]
    assert env == {"A": "own", "B": "2", "C": "1", "D": "own2", "EMPTY": "1"}


def test_a_restart_in_place_takes_the_edited_file(tmp_path):
    path = tmp_path / "node.env"
    path.write_text("A=1\nB=1\nC=1\n")
    env = {"C": "own"}
    env_file.apply([str(path)], env)
    path.write_text("A=2\nC=2\n")
    env_file.apply([str(path)], env)
    assert env == {"A": "2", "C": "own", env_file.TAKEN: "A"}


def test_a_restart_keeps_what_came_from_a_pipe():
    env = {"A": "1", env_file.TAKEN: "A"}
    env_file.apply([os.devnull], env)
    assert env["A"] == "1"


def test_a_variable_that_comes_too_late_is_reported(tmp_path):
    (tmp_path / "e").write_text("CHRONIK_COMPILED=1\n")
    env = {}
    assert "set it in the environment" in env_file.apply([str(tmp_path / "e")], env)[0]
    assert "CHRONIK_COMPILED" not in env


def test_a_missing_file_or_path_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="cannot read"):
        env_file.apply([str(tmp_path / "none")], {})
    with pytest.raises(ConfigError, match="needs the path"):
        env_file.split_flag(["start", "--env-file", "--log", "info"])


def test_only_a_named_file_is_read_and_flags_beat_it(tmp_path, monkeypatch, capsys, own_environment):
    monkeypatch.chdir(tmp_path)
    (tmp_path / ".env").write_text("CHRONIK_KAFKA_PORT=1111\nCHRONIK_ADMIN_PORT=2222\n")
    (tmp_path / "c.toml").write_text("kafka_port = 3333\n")
    assert "kafka_port = 3333" in printed(capsys, "config", "print", "--config", "c.toml")
    shown = printed(capsys, "--env-file=.env", "config", "print", "--config", "c.toml", "--set", "admin_port=4444")
    assert "kafka_port = 1111" in shown and "admin_port = 4444" in shown


@pytest.mark.parametrize("name", ["kraft-server", "chronik-server"])
def test_help_and_version_name_the_command_as_it_was_called(name, monkeypatch, capsys, own_environment):
    monkeypatch.setattr(sys, "argv", [f"/usr/bin/{name}"])
    assert printed(capsys, "start", "--help").startswith(f"Usage: {name} start")
    assert printed(capsys, "--version").startswith(f"{name} 0.")
