"""The wheel in a new environment: one importable name, compiled modules, and a broker that works beside a user's packages `cli` and `broker`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from importlib.metadata import Distribution
from pathlib import Path

import httpx
import pytest
from kafka import KafkaConsumer, KafkaProducer

import chronik
from benchmarks.ports import free_base
from chronik._packages import PACKAGES, PLACE, VARIABLE
from tests.packaging.build import PINNED

# It may compile, and it installs from the package index. All tests run among those with real nodes, so that the wheel is installed once.
pytestmark = [pytest.mark.timeout(900), pytest.mark.cluster]
RECORDS = [b"%d" % number for number in range(100)]


def clean_environment(**more: str) -> dict[str, str]:
    """The environment variables without those through which the installed program could find this checkout."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "CHRONIK_", "VIRTUAL_ENV"))} | more


def run(*command: str | Path, where: Path, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=where, env=clean_environment(**environment), capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The `bin` directory of a new virtual environment with the installed wheel."""
    home = tmp_path_factory.mktemp("environment")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", home], check=True)
    done = run(sys.executable, "-m", "pip", "--python", home / "bin" / "python", "install", "--quiet", wheel, where=home, **PINNED)
    assert done.returncode == 0, done.stdout + done.stderr
    return home / "bin"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A user's directory, with packages of the same names as ours."""
    for name in (*PACKAGES, "tests"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("MINE = True\n")
    return tmp_path


def test_the_installation_adds_one_importable_name(installed: Path, tmp_path: Path) -> None:
    files = next(installed.parent.glob("lib/python*/site-packages/chronik-*.dist-info"))
    distribution = Distribution.at(files)
    assert {file.parts[0] for file in distribution.files or () if ".." not in file.parts} == {"chronik", files.name}
    assert (distribution.read_text("top_level.txt") or "").split() == ["chronik"]
    assert distribution.version == chronik.__version__
    for name in (*PACKAGES, "chronik__mypyc", PLACE):
        assert f"No module named '{name}'" in run(installed / "python", "-c", f"import {name}", where=tmp_path).stderr


def test_the_program_never_imports_the_users_packages(installed: Path, project: Path) -> None:
    program = run(installed / "python", "-c", "import json, chronik; print(json.dumps(chronik.program()))", where=project)
    commands = ([installed / "chronik-server"], [installed / "python", "-m", "chronik"], json.loads(program.stdout))
    for command in commands:
        done = run(*command, "version", where=project, PYTHONPATH=str(project))
        assert done.stdout.startswith(f"chronik-server {chronik.__version__} (") and done.stdout.endswith(", compiled)\n"), done.stderr
    assert "True" in run(installed / "python", "-c", "import chronik, broker, cli; print(broker.MINE)", where=project).stdout


@pytest.mark.parametrize("name", ["kraft-ctl", "chronikctl"])
def test_the_administration_is_installed_under_both_names(installed: Path, project: Path, name: str) -> None:
    done = run(installed / name, "topic", "--help", where=project, PYTHONPATH=str(project))
    assert done.stdout.startswith(f"Usage: {name} topic"), done.stderr


def test_the_sources_run_when_asked_for(installed: Path, tmp_path: Path) -> None:
    assert run(installed / "chronik-server", "version", where=tmp_path, **{VARIABLE: "0"}).stdout.endswith(", interpreted)\n")


def test_without_a_compiler_the_wheel_is_pure_python(wheel: Path, tmp_path: Path) -> None:
    (source,) = wheel.parent.glob("*.tar.gz")
    options = ["--verbose", "--no-deps", "--no-build-isolation", "--wheel-dir", str(tmp_path)]
    done = run(sys.executable, "-m", "pip", "wheel", *options, source, where=tmp_path, CC="no-such-compiler")
    assert "chronik is not compiled" in done.stdout + done.stderr
    assert [file.name for file in tmp_path.glob("*.whl")] == [f"chronik-{chronik.__version__}-py3-none-any.whl"]


@pytest.mark.long
def test_a_compiler_that_fails_midway_leaves_no_compiled_module(wheel, tmp_path):
    compiler = tmp_path / "cc"
    compiler.write_text('#!/bin/sh\ncase "$*" in *__native*) exit 1;; esac\nwhile [ "$1" != -o ]; do shift; done\n: > "$2"\n')
    compiler.chmod(0o755)
    (source,) = wheel.parent.glob("*.tar.gz")
    options = ["--verbose", "--no-deps", "--no-build-isolation", "--wheel-dir", str(tmp_path)]
    done = run(sys.executable, "-m", "pip", "wheel", *options, source, where=tmp_path, CC=str(compiler))
    assert "the C compiler failed" in done.stdout + done.stderr
    (built,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(built) as archive:
        assert "chronik/_program/wal/frame.py" in archive.namelist()
        assert [name for name in archive.namelist() if name.endswith(".so")] == []


@pytest.fixture
def cluster(installed: Path, project: Path) -> Iterator[tuple[str, str]]:
    """Three nodes, started by `chronik-server dev`: their bootstrap servers, and the URL of a console."""
    base = free_base([10 * node + offset for node in range(3) for offset in (0, 1, 5)])
    command = [installed / "chronik-server", "dev", "--format", "json", "--kafka-port", str(base), "--admin-port", str(base + 5)]
    with subprocess.Popen(command, cwd=project, env=clean_environment(), stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            yield json.loads(process.stdout.readline())["bootstrap_servers"], f"http://127.0.0.1:{base + 5}/console/"
        finally:
            process.send_signal(signal.SIGINT)


def test_records_are_produced_and_consumed(cluster: tuple[str, str], project: Path) -> None:
    bootstrap, console = cluster
    with KafkaProducer(bootstrap_servers=bootstrap, acks="all") as producer:
        sent = [producer.send("greetings", value) for value in RECORDS]
        assert [future.get(timeout=60).offset for future in sent] == list(range(len(RECORDS)))
    consumer = KafkaConsumer("greetings", bootstrap_servers=bootstrap, auto_offset_reset="earliest", group_id=None)
    try:
        assert [next(consumer).value for _ in RECORDS] == RECORDS
    finally:
        consumer.close()
    with httpx.Client(base_url=console, headers={"Chronik-Console": "1"}, timeout=60, trust_env=False) as http:
        for file in (Path(__file__).parents[2] / "gateway/console/static").iterdir():
            assert http.get(file.name).content == file.read_bytes()
        for path in ("overview", "history", "topics", "groups", "schemas", "users", "acls", "raft?topic=greetings&partition=0"):
            http.get(f"api/{path}").raise_for_status()
        assert http.post("api/records", json={"topic": "greetings"}).json()["records"][0]["offset"] == len(RECORDS) - 1
    logs = [file.read_text() for file in project.glob("chronik-dev/node-*/node.log")]
    assert len(logs) == 3 and all("Hot modules run compiled" in log and "Traceback" not in log for log in logs)
