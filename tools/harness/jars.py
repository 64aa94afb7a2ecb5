"""Downloads the jars of Apache Kafka with `mvn` to `.venv/benchmarks`, and builds command lines for them."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from pathlib import Path

from tools.harness.children import ROOT

VERSION = "4.4.0"
JARS = ROOT / ".venv" / "benchmarks" / f"kafka-{VERSION}"
POM = Path(__file__).parent / "pom.xml"


def missing() -> str:
    """Why Apache Kafka cannot run on this machine; "" when it can."""
    if shutil.which("java") is None:
        return "`java` is not on the PATH"
    if not JARS.is_dir() and shutil.which("mvn") is None:
        return "`mvn`, which downloads its jars, is not on the PATH"
    return ""


def fetch(pom: Path = POM, folder: Path | None = None) -> None:
    """Download the jars if necessary. The target directory is renamed at the end, so that an incomplete download is not used."""
    folder = folder or JARS
    if folder.is_dir():
        return
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder.parent) as directory:
        partial = Path(directory, folder.name)
        command = ["mvn", "-q", "-B", "-f", str(pom), "dependency:copy-dependencies", "-DincludeScope=runtime", f"-DoutputDirectory={partial}"]
        subprocess.run(command, check=True)
        if not folder.is_dir():  # another process may have been faster
            partial.rename(folder)


def java(main_class: str, *arguments: str, options: tuple[str, ...] = ()) -> list[str]:
    """Command line that runs a class of the jars."""
    return ["java", *options, "-cp", f"{JARS}/*", main_class, *arguments]
