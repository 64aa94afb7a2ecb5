"""Installs a recipe into a cache, with an environment of its own, and runs it."""

import hashlib
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.conformance.applications import guide
from tests.support.processes import EndedError, wait_until
from tools.harness.jars import fetch
from tools.harness.postgres import find_programs

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "chronik-applications")
PATIENCE_S = 600
JAVA_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
"""Less CPU time for a short run, and a shorter log."""
LIBRARIES = ("lib", "plugins")
"""The folders that recipes download."""
CONNECT = """#!/bin/sh
exec java -Xmx512m -cp '{jars}/*' org.apache.kafka.connect.cli.ConnectDistributed "$@"
"""
"""Stands for the script of Kafka's download, whose jars come from Maven Central here."""


def missing_programs(recipe):
    needed = ["mvn", "javac"] if "mvn " in recipe.install else []
    needed += ["java"] if "spark" in recipe.install else []
    needed += ["curl"] if "curl " in recipe.run else []
    missing = [name for name in needed if shutil.which(name) is None]
    if recipe.sql and find_programs() is None:
        missing.append("PostgreSQL")
    return missing


def environment(installed):
    """A user's, who has activated the recipe's environment. It lacks our packages."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    path = f"{installed / 'venv' / 'bin'}{os.pathsep}{variables['PATH']}"
    return variables | {"PATH": path, "JAVA_TOOL_OPTIONS": JAVA_OPTIONS, "SPARK_LOCAL_IP": "127.0.0.1", "PYTHONUNBUFFERED": "1"}


def _digest(text):
    return hashlib.sha256(text.encode()).hexdigest()[:12]


def install(recipe):
    """Returns the folder of the installation, which later runs use again."""
    pom = recipe.files.get("pom.xml", "")
    folder = CACHE / f"{recipe.name}-{_digest(recipe.install + pom)}"
    if not (folder / "complete").exists():
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        if pom:
            (folder / "pom.xml").write_text(pom)
        if "pip " in recipe.install:
            subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
        subprocess.run(["bash", "-ec", recipe.install], cwd=folder, env=environment(folder), check=True)
        (folder / "complete").touch()
    if "connect-distributed.sh" in recipe.run:
        _install_connect(folder / "venv" / "bin" / "connect-distributed.sh")
    return folder


def _install_connect(script):
    pom = Path(__file__).with_name("connect.xml")
    jars = CACHE / f"connect-{_digest(pom.read_text())}"
    fetch(pom, jars)
    script.parent.mkdir(parents=True, exist_ok=True)
    script.write_text(CONNECT.format(jars=jars))
    script.chmod(0o755)


def create_topics(cluster):
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    variables = os.environ | {"PATH": path, "CHRONIKCTL_BOOTSTRAP_SERVERS": cluster.bootstrap}
    subprocess.run(["bash", "-ec", guide.topic_commands()], env=variables, stdout=subprocess.DEVNULL, check=True)


class Application:
    """A recipe that runs. Its shell lives as long as the commands that it has put into the background."""

    def __init__(self, recipe, installed, folder):
        folder.mkdir(exist_ok=True)
        for name, text in recipe.files.items():
            (folder / name).write_text(text)
        for name in LIBRARIES:
            if (installed / name).exists() and not (folder / name).exists():
                (folder / name).symlink_to(installed / name)
        self.log = folder / "application.log"
        with self.log.open("ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.shell = subprocess.Popen(["bash", "-ec", f"{recipe.run}\nwait"], cwd=folder, env=environment(installed), process_group=0, **streams)

    def wait_until(self, what, condition, seconds=PATIENCE_S):
        def holds():
            if self.shell.poll() is not None:
                raise EndedError(f"the application ended with {self.shell.returncode} before {what}")
            time.sleep(0.2)
            return condition()

        wait_until(what, holds, seconds)

    def kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.shell.pid, signal.SIGKILL)
        self.shell.wait()


@contextmanager
def running(recipe, installed, folder):
    """Ends with kill -9. An error gets the end of the application's log."""
    application = Application(recipe, installed, folder)
    try:
        yield application
    except (AssertionError, EndedError) as error:
        lines = application.log.read_text(errors="replace").splitlines()[-60:]
        error.add_note("\n".join(line[:300] for line in lines))
        raise
    finally:
        application.kill()
