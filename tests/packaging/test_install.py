"""The wheel in a new environment: one public name, compiled modules, and a broker that works beside a user's packages `cli` and `broker`."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from importlib.metadata import Distribution
from pathlib import Path

import grimp
import httpx
import pytest
from kafka import KafkaConsumer, KafkaProducer

import chronik
from chronik._packages import CHECKOUT, PACKAGES, PLACE, VARIABLE
from raft.transport import protobuf
from setup import COMPILED, KOMBU_HOOK
from tests.packaging.build import clean_environment
from tools.harness.ports import free_base

# It may compile, and it installs from the package index.
pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.cluster]
OUR_NAMES = (*PACKAGES, "client", "tests", "tools")
RECORDS = [b"%d" % number for number in range(100)]


def run(*command: str | Path, where: Path, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=where, env=clean_environment(**environment), capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A user's directory, with packages of the same names as ours."""
    folder = tmp_path_factory.mktemp("project")
    for name in OUR_NAMES:
        (folder / name).mkdir()
        (folder / name / "__init__.py").write_text("MINE = True\n")
    return folder


def test_the_installation_adds_one_package_and_the_hook_for_kombu(installed: Path, tmp_path: Path) -> None:
    files = next(installed.parent.glob("lib/python*/site-packages/chronik-*.dist-info"))
    distribution = Distribution.at(files)
    assert {file.parts[0] for file in distribution.files or () if ".." not in file.parts} == {"chronik", KOMBU_HOOK, files.name}
    assert (distribution.read_text("top_level.txt") or "").split() == [KOMBU_HOOK, "chronik"]
    assert distribution.version == chronik.__version__
    search = "import importlib.util, sys; print([name for name in sys.argv[1:] if importlib.util.find_spec(name)])"
    assert run(installed / "python", "-c", search, *OUR_NAMES, "chronik", "chronik__mypyc", PLACE, where=tmp_path).stdout == "['chronik']\n"


def test_the_wheel_has_only_modules_that_the_product_imports(wheel):
    """So it has no generator, and nothing that only tests use."""
    graph = grimp.build_graph("chronik", *PACKAGES, cache_dir=None)
    loaded_by_name = {*graph.find_children("broker.handlers"), *graph.find_children("cli.standins"), protobuf.RAFT, protobuf.CLUSTER}
    starts = {"chronik.__main__", "chronik.ctl", "chronik._command.__main__", "chronik.celery", "chronik.taskiq", "chronik.pytest_plugin"}
    starts |= {"chronik.django", *loaded_by_name}
    used = starts.union(*map(graph.find_upstream_modules, starts))
    with zipfile.ZipFile(wheel) as archive:
        files = [name for name in archive.namelist() if name.endswith(".py") and not name.endswith("__init__.py")]
    shipped = {name.removeprefix(f"chronik/{PLACE}/").removesuffix(".py").replace("/", ".") for name in files}
    assert len(shipped) > 500
    assert shipped - used == set()


def test_each_listed_module_is_compiled_beside_its_source(wheel):
    with zipfile.ZipFile(wheel) as archive:
        compiled = {name.partition(".")[0] for name in archive.namelist() if name.endswith(".so")}
    listed = {name if name.startswith("chronik/") else f"chronik/{PLACE}/{name}" for name in COMPILED}
    assert compiled == {*listed, f"chronik/{PLACE}/chronik__mypyc"}


FORMS = """
import sys
{before}
from chronik._packages import activate
activate(sys.argv[1])
from broker.partition import appending
from chronik._kafka.records import batch
print(*(type(module.__spec__.loader).__name__ for module in (appending, batch)))
"""
LIBRARY_FIRST = "import chronik._kafka.client.consuming.reader"


@pytest.mark.parametrize(
    ("before", "wanted", "loader"),
    [("", "0", "SourceFileLoader"), ("", "1", "ExtensionFileLoader"), (LIBRARY_FIRST, "auto", "ExtensionFileLoader")],
)
def test_the_broker_and_the_library_have_the_same_form(installed, tmp_path, before, wanted, loader):
    done = run(installed / "python", "-c", FORMS.format(before=before), wanted, where=tmp_path)
    assert done.stdout.split() == [loader, loader], done.stderr


@pytest.mark.parametrize(("before", "loader"), [("", "ExtensionFileLoader"), (LIBRARY_FIRST, "SourceFileLoader")])
def test_a_checkout_uses_its_compiled_copy_for_both_or_for_none(wheel, before, loader):
    done = run(sys.executable, "-c", FORMS.format(before=before), "auto", where=CHECKOUT)
    assert done.stdout.split() == [loader, loader], done.stderr


def test_the_sources_are_refused_after_the_compiled_library(installed, tmp_path):
    done = run(installed / "python", "-c", FORMS.format(before=LIBRARY_FIRST), "0", where=tmp_path)
    assert "has imported the hot modules in the other form" in done.stderr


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


def test_the_server_is_installed_under_both_names(installed: Path, project: Path) -> None:
    assert run(installed / "kraft-server", "start", "--help", where=project).stdout.startswith("Usage: kraft-server start")


def test_the_command_for_applications_imports_the_users_packages(installed, project):
    done = run(installed / "chronik", "run", "broker:MINE", where=project)
    assert done.stderr.startswith("error: True is not a handler"), done.stderr


def test_the_sources_run_when_asked_for(installed: Path, tmp_path: Path) -> None:
    assert run(installed / "chronik-server", "version", where=tmp_path, **{VARIABLE: "0"}).stdout.endswith(", interpreted)\n")


def test_without_a_compiler_the_wheel_is_pure_python(wheel: Path, tmp_path: Path) -> None:
    """The build also keeps the manual, and takes nothing from an earlier build."""
    with tarfile.open(next(wheel.parent.glob("*.tar.gz"))) as archive:
        archive.extractall(tmp_path, filter="data")
    (source,) = tmp_path.iterdir()
    manual = source / "build/site/index.html"
    removed_since = source / "build/wheel/lib/chronik/removed.py"
    for file in (manual, removed_since):
        file.parent.mkdir(parents=True)
        file.touch()
    options = ["--verbose", "--no-deps", "--no-build-isolation", "--wheel-dir", str(tmp_path)]
    done = run(sys.executable, "-m", "pip", "wheel", *options, source, where=tmp_path, CC="no-such-compiler", CHRONIK_COMPILED="auto")
    assert "chronik is not compiled" in done.stdout + done.stderr
    with zipfile.ZipFile(tmp_path / f"chronik-{chronik.__version__}-py3-none-any.whl") as built:
        assert "chronik/removed.py" not in built.namelist()
    assert manual.exists()


@pytest.mark.long
def test_a_compiler_that_fails_midway_leaves_no_compiled_module(wheel, tmp_path):
    compiler = tmp_path / "cc"
    compiler.write_text('#!/bin/sh\ncase "$*" in *__native*) exit 1;; esac\nwhile [ "$1" != -o ]; do shift; done\n: > "$2"\n')
    compiler.chmod(0o755)
    (source,) = wheel.parent.glob("*.tar.gz")
    options = ["--verbose", "--no-deps", "--no-build-isolation", "--wheel-dir", str(tmp_path)]
    done = run(sys.executable, "-m", "pip", "wheel", *options, source, where=tmp_path, CC=str(compiler), CHRONIK_COMPILED="auto")
    assert "the C compiler failed" in done.stdout + done.stderr
    (built,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(built) as archive:
        assert "chronik/_program/wal/frame.py" in archive.namelist()
        assert [name for name in archive.namelist() if name.endswith(".so")] == []


@pytest.fixture(scope="module")
def cluster(installed: Path, project: Path) -> Iterator[tuple[str, str]]:
    """Three nodes, started by `chronik dev`: their bootstrap servers, and the URL of a console."""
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


def test_a_users_program_produces_and_consumes_with_the_library(installed, cluster, project):
    program = shutil.copy(Path(__file__).with_name("users_program.py"), project)
    done = run(installed / "python", program, cluster[0], "one", "two", where=project)
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    usual_path = json.loads(run(installed / "python", "-P", "-c", "import json, sys; print(json.dumps(sys.path))", where=project).stdout)
    assert report["values"] == ["one", "two"]
    assert report["path"] == [str(project), *usual_path]
    assert set(report["packages"]).isdisjoint({*OUR_NAMES, "chronik__mypyc"})
    assert report["loader"] == "ExtensionFileLoader"
    assert report["own_modules"] == [True, True, True]
