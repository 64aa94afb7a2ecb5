"""Earlier versions of Chronik, from the history of this repository."""

from __future__ import annotations

import compileall
import io
import subprocess
import sys
import tarfile
from pathlib import Path

from tests.support.needs import lacking
from tests.support.processes import ROOT

LAST_RELEASE = "df90de10"
RELEASE_0_7 = "b3533404"
"""The last one that tells no client its admin port, and has no calls on the sessions between nodes."""
RELEASE_0_6 = "21ceac7d"
"""The last one that keeps last markers for ever, and lacks the whole positions of queues."""
RELEASE_0_4 = "635cd293"
"""The last one that lacks the order by key, publishes no settings, and replicates through grpcio."""
NOT_RUN = ("tests", "benchmarks", "tools", "docs", "web")


def older_version(folder: Path, commit: str) -> list[str]:
    """Unpack the sources of a commit, and return the command line of its `chronik-server`."""
    excluded = [f":(exclude){name}" for name in NOT_RUN]
    archive = subprocess.run(["git", "archive", commit, "--", ".", *excluded], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        lacking(f"commit {commit} is not available: {archive.stderr.decode()[:200]}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
    compileall.compile_dir(folder, quiet=1)  # once, instead of in each node
    # PYTHONPATH comes before the editable installation of this version.
    return ["env", f"PYTHONPATH={folder}", "CHRONIK_COMPILED=0", sys.executable, "-P", str(folder / "chronik" / "__main__.py")]
