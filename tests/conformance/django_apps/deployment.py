"""Installs an application into an environment of its own, and runs its processes against a cluster."""

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress

import psutil

from tests.conformance.applications.programs import CACHE, PATIENCE_S
from tests.packaging import conda
from tests.packaging.build import clean_environment, turn_to_build
from tests.support.processes import ROOT, EndedError, wait_until

FOREIGN_VARIABLES = ("PYTHON", "CHRONIK", "DJANGO", "CELERY", "PRETALX", "PRETIX", "AIRFLOW")


def install(requirement):
    """Install it with the light build of this checkout, and return the environment's Python. Later runs use the environment again."""
    python = sys.executable if sys.version_info[:2] == (3, 14) else conda.python("3.14", CACHE)  # Airflow refuses 3.15
    environment = CACHE / re.sub(r"(\[.*])?==", "-", requirement)
    uv = [sys.executable, "-m", "uv", "--quiet", "--no-config"]
    subprocess.run([*uv, "venv", "--allow-existing", "--python", python, environment], check=True)
    packages = ["--compile-bytecode", "--reinstall-package=chronik", requirement, ROOT / "client"]
    with turn_to_build():
        subprocess.run([*uv, "pip", "install", "--python", environment, *packages], env=clean_environment(), check=True)
    return environment / "bin" / "python"


class Site:
    """A deployment of an application in one folder. Its end kills its processes, and adds the ends of their logs to an error."""

    def __init__(self, python, folder, cluster):
        self.folder = folder
        self.cluster = cluster
        self.url = ";".join(f"chronik://{address}" for address in cluster.bootstrap.split(","))
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith(FOREIGN_VARIABLES)}
        self.variables |= {"PYTHONUNBUFFERED": "1"}
        self._python = python
        self._processes = {}
        folder.mkdir()

    def __enter__(self):
        return self

    def __exit__(self, _kind, error, _traceback):
        for name in list(self._processes):
            self.kill(name)
        for log in self.folder.glob("*.log") if error is not None else ():
            error.add_note(f"{log.name}:\n" + "\n".join(line[:300] for line in self.log(log.stem).splitlines()[-40:]))

    def configure(self, settings):
        """Add a module of settings that imports the application's own, for `chronik.django`."""
        (self.folder / "chronik_settings.py").write_text(settings)
        self.variables |= {"PYTHONPATH": str(self.folder), "DJANGO_SETTINGS_MODULE": "chronik_settings", "CHRONIK_URL": self.url}

    def run(self, *arguments):
        done = subprocess.run([self._python, *arguments], cwd=self.folder, env=self.variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout

    def start(self, name, *arguments):
        with open(self.folder / f"{name}.log", "ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self._processes[name] = subprocess.Popen([self._python, *arguments], cwd=self.folder, env=self.variables, process_group=0, **streams)

    def kill(self, name):
        """Kill it as a power cut would: with its children, also those that have left its process group."""
        process = self._processes.pop(name)
        children = psutil.Process(process.pid).children(recursive=True) if process.poll() is None else []
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        for child in children:
            with suppress(psutil.NoSuchProcess):
                child.kill()
        process.wait()

    def finish(self, name):
        """End a process that repeats its work until the file `stop` exists."""
        (self.folder / "stop").touch()
        assert self._processes[name].wait(PATIENCE_S) == 0
        del self._processes[name]

    def log(self, name):
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def wait_until(self, what, condition):
        def holds():
            for name, process in self._processes.items():
                if process.poll() is not None:
                    raise EndedError(f"{name} ended with {process.returncode} before {what}")
            time.sleep(0.2)
            return condition()

        wait_until(what, holds, PATIENCE_S)

    def wait_for_more(self, what, count):
        """Wait until the function returns five more than now."""
        before = count()
        self.wait_until(what, lambda: count() >= before + 5)

    def kill_leader(self, topic, progress):
        """Work must go on while the node is down, and after its return."""
        victim = self.cluster.nodes[self.cluster.wait_leader(topic)]
        victim.kill()
        self.wait_for_more("work while a node is down", progress)
        victim.start()
        victim.wait_ready()
        self.wait_for_more("work after the node's return", progress)
