"""Runs a program with `chronik run` of one version. The cluster is always today's."""

import json
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

from tests.integration.jobs.topics.support import CHRONIK, started
from tests.releases.programs import results
from tests.support.conditions import WAIT_S

HERE = Path(__file__).parent


class Runner:
    """A runner has the folder in which a program works, and the sources of the version that runs it."""

    def __init__(self, sources, kafka, folder):
        self.sources = sources
        self.kafka = kafka
        self.folder = folder

    @contextmanager
    def running(self, program, *flags, **variables):
        """Run the module `program` of this package during the block. It must last until then, and exit with 0 at SIGTERM."""
        for module in (program, "results", "tracers"):
            shutil.copy(HERE / f"{module}.py", self.folder)
        variables["PYTHONPATH"] = self.sources  # it comes before the editable installation
        settings = [f"{name}={value}" for name, value in variables.items()]
        with started(self.folder, self.kafka.celery_url(), "env", *settings, *CHRONIK, "run", program, *flags) as self._process:
            yield
            assert self._process.poll() is None, self.log
            self._process.terminate()
            try:
                assert self._process.wait(WAIT_S) == 0, self.log
            except subprocess.TimeoutExpired:
                raise AssertionError(f"the program has not stopped:\n{self.log}") from None

    @property
    def log(self):
        return (self.folder / "log").read_text()

    @property
    def results(self):
        """What the program has reported so far, in that order."""
        file = self.folder / results.FILE
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        return [json.loads(line) for line in lines]

    def wait(self, condition):
        """Wait inside `running`. It fails at once if the program ends."""
        try:
            self.kafka.wait_for(lambda: self._process.poll() is not None or condition(), WAIT_S)
        except AssertionError:
            raise AssertionError(f"the program has not got there:\n{self.log}") from None
        assert self._process.poll() is None, self.log

    def wait_until_done(self, group, count):
        """Wait until the program has reported so many results, and its group has no job left."""
        self.wait(lambda: len(self.results) >= count and self.kafka.lag(group) == 0)
