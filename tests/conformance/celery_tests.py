"""`python -m tests.conformance.celery_tests [pytest arguments]`: Celery's own integration tests, with Redis and then with Chronik as the broker.

They come from the source distribution of the installed Celery, and run in an environment of their own. Redis, which also holds the results,
comes from the PATH or from conda-forge. Exit status 0 if each test that passes with Redis passes with Chronik, or is in `DIFFERENT`.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from importlib.metadata import version
from pathlib import Path
from xml.etree import ElementTree

from chronik.testing import Cluster
from tests.packaging import conda
from tests.support.processes import ROOT
from tools.harness.ports import free_ports

CACHE = ROOT / ".venv" / "conformance"
TOOLS = (
    "pytest",
    "pytest-rerunfailures",
    "pytest-timeout",
    "pytest-order",
    "pytest-click",
    "cryptography",
    "django",
    "sqlalchemy",
    "pydantic",
    "freezegun",
)
CLIENT_NEEDS = ("crc32c", "cramjam", "zstandard", "msgspec")
LEFT_OUT = ("t/integration/test_worker.py::test_run_worker", "t/integration/test_request_backend_down.py")
"""They use neither broker, and try to reach addresses that are not theirs."""
DIFFERENT = {
    "test_connection_recovery::test_reconnect_cleanup_is_bounded": "it runs only with Redis",
    "test_connection_recovery::test_cold_shutdown_teardown_is_bounded": "it runs only with Redis",
    "test_inspect.test_Inspect::test_scheduled": "delayed tasks wait in the broker, so no worker lists them",
    "test_tasks.test_task_replacement::test_replaced_task_nesting_level_0": "it assumes that `delay()` returns before the worker has the task",
}
"""Tests that pass only with Redis, with the reason."""


def fetch():
    """Returns the unpacked sources, and the Python for their tests."""
    number = version("celery")
    folder, environment = CACHE / f"celery-{number}", CACHE / f"celery-{number}-environment"
    if not folder.is_dir():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as directory:
            download = ["download", "--quiet", "--disable-pip-version-check", "--no-deps", "--no-binary", "celery", "--dest", directory]
            subprocess.run([sys.executable, "-m", "pip", *download, f"celery=={number}"], check=True)
            (archive,) = Path(directory).glob("*.tar.gz")
            with tarfile.open(archive) as tar:
                tar.extractall(directory, filter="data")
            Path(directory, folder.name).rename(folder)
    uv = [sys.executable, "-m", "uv", "--quiet"]
    subprocess.run([*uv, "venv", "--allow-existing", "--python", sys.executable, environment], check=True)
    subprocess.run([*uv, "pip", "install", "--python", environment, f"celery[redis]=={number}", *TOOLS, *CLIENT_NEEDS], check=True)
    return folder, environment / "bin" / "python"


def run(name, broker, redis, scratch, arguments):
    """Returns the outcome of each test. Workers that the tests start get the transport from `sitecustomize`."""
    folder, python = fetch()
    site = scratch / name
    site.mkdir()
    if name == "chronik":
        (site / "chronik").symlink_to(ROOT / "chronik")
        (site / "sitecustomize.py").write_text("import chronik.celery\n")
    (port,) = free_ports(1)
    variables = os.environ | {
        "PATH": f"{python.parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": f"{site}{os.pathsep}{folder}",
        "TEST_BROKER": broker or f"redis://127.0.0.1:{port}",
        "TEST_BACKEND": f"redis://127.0.0.1:{port}",
        "REDIS_HOST": "127.0.0.1",
        "REDIS_PORT": str(port),
    }
    report = CACHE / f"celery-with-{name}.xml"
    report.unlink(missing_ok=True)  # pytest writes none if it cannot start
    command = [python, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", "--timeout=300", f"--junitxml={report}"]
    command += ["-p", "celery.contrib.pytest", "--ignore=t/integration/test_backend.py"]  # that needs Azure
    command += [f"--deselect={test}" for test in LEFT_OUT]
    with subprocess.Popen([redis, "--bind", "127.0.0.1", "--port", str(port), "--save", ""], cwd=site, stdout=subprocess.DEVNULL) as server:
        try:
            subprocess.run([*command, *(arguments or ["t/integration"])], cwd=folder, env=variables, check=False)
        finally:
            server.terminate()
    return outcomes(report)


def outcomes(report):
    found = {}
    for case in ElementTree.parse(report).iter("testcase"):
        kinds = [kind for kind in ("failure", "error", "skipped") if case.find(kind) is not None]
        found[f"{case.get('classname').removeprefix('t.integration.')}::{case.get('name')}"] = kinds[0] if kinds else "passed"
    return found


def judge(with_redis, with_chronik):
    for name, found in (("Redis", with_redis), ("Chronik", with_chronik)):
        print(f"{name}: {sum(one == 'passed' for one in found.values())} of {len(found)} passed")
    different = [name for name in with_redis if with_redis[name] != with_chronik.get(name)]
    for name in different:
        print(f"  {name}: {with_redis[name]} with Redis, {with_chronik.get(name, 'not run')} with Chronik. {DIFFERENT.get(name, '')}")
    worse = [name for name in different if with_redis[name] == "passed" and name not in DIFFERENT]
    return int(bool(worse) or "passed" not in with_chronik.values())


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.conformance.celery_tests", description=__doc__)
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--again", action="store_true", help="take the results with Redis from the last run")
    options, arguments = parser.parse_known_args()
    try:
        redis = shutil.which("redis-server") or conda.program("redis-server", "redis-server", CACHE / "redis")
    except conda.UnavailableError as error:
        print(f"SKIPPED: Celery's integration tests: {error}")
        return 0
    with tempfile.TemporaryDirectory(prefix="conformance-") as directory:
        scratch = Path(directory)
        with_redis = outcomes(CACHE / "celery-with-redis.xml") if options.again else run("redis", None, redis, scratch, arguments)
        with Cluster(nodes=options.nodes) as cluster:
            return judge(with_redis, run("chronik", cluster.celery_url(), redis, scratch, arguments))


if __name__ == "__main__":
    sys.exit(main())
