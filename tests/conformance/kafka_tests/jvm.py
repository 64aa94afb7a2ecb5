"""Builds the stand-in for Kafka's embedded cluster, and runs Kafka's tests with it in one JVM."""

from __future__ import annotations

import os
import select
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tests.support import forks
from tools.harness import jars

HERE = Path(__file__).parent
HOME = forks.ROOT / ".venv" / "conformance" / "kafka_tests"
JARS = HOME / f"kafka-{jars.VERSION}"
BUILT = HOME / "standin"
OPTIONS = ("-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dlog4j2.level=WARN", "-Dlog4j2.configurationFile=none")
JAVA = ("java", *OPTIONS, "-Djunit.jupiter.extensions.autodetection.enabled=true", "-cp", f"{BUILT}:{JARS}/*")
TEST_SECONDS_MAX = 240


class Result(NamedTuple):
    """The outcome of a test method with all its variants: "passed", "failed" or "skipped"."""

    outcome: str
    message: str


def build() -> dict[str, str]:
    """Download and compile what is missing or outdated. Returns JUnit's id for the name of each test."""
    pom = HERE / "pom.xml"
    if JARS.exists() and JARS.stat().st_mtime < pom.stat().st_mtime:
        shutil.rmtree(JARS)
    jars.fetch(pom, JARS)
    sources = sorted(HERE.glob("standin/*.java"))
    classes = HERE / "classes.txt"
    listing = BUILT / "tests.tsv"
    changed_at = max(file.stat().st_mtime for file in (*sources, classes))
    if not listing.exists() or listing.stat().st_mtime < changed_at:
        shutil.rmtree(BUILT, ignore_errors=True)
        subprocess.run(["javac", "-proc:none", "-cp", f"{JARS}/*", "-d", BUILT, *sources], check=True)
        subprocess.run([*JAVA, "standin.Patches", BUILT], check=True)
        names = [line for line in classes.read_text().splitlines() if line and not line.startswith("#")]
        listing.write_bytes(subprocess.check_output([*JAVA, "standin.Runner", *names]))
    return dict(line.split("\t") for line in listing.read_text().splitlines())


class Jvm:
    """Runs one test at a time. The nodes' files and the JVM's output go to `folder`."""

    def __init__(self, folder: Path, first_port: int) -> None:
        self._folder = folder
        self._properties = {"python": sys.executable, "forks": forks.address(), "folder": folder, "java.io.tmpdir": folder, "port": first_port}
        self._process: subprocess.Popen[str] | None = None

    def run(self, junit_id: str) -> Result:
        """Run a test. If it hangs or ends the JVM, the next test gets a new JVM."""
        if self._process is None:
            self._process = self._start()
        print(junit_id, file=self._process.stdin, flush=True)
        has_answered, _, _ = select.select([self._process.stdout], [], [], TEST_SECONDS_MAX)
        answer = self._process.stdout.readline() if has_answered else ""
        if not answer:
            self.close()
            return Result("failed", "the JVM has ended" if has_answered else f"did not end in {TEST_SECONDS_MAX} s")
        return Result(*answer.rstrip("\n").split("\t"))

    def close(self) -> None:
        """End the JVM and its nodes."""
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.communicate()
            self._process = None

    def _start(self) -> subprocess.Popen[str]:
        command = [*JAVA, *(f"-D{name}={value}" for name, value in self._properties.items()), "standin.Runner"]
        with (self._folder / "jvm.log").open("a") as log:
            return subprocess.Popen(command, cwd=forks.ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, process_group=0)
