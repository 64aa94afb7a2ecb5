"""The benchmark harness with tiny workloads on our own cluster: it runs, reports, resumes, and leaves nothing behind."""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

import chronik
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


def _command(tmp_path: Path, *more: str) -> list[str]:
    data = tmp_path / "data"
    data.mkdir(exist_ok=True)
    small = ["--systems", "chronik", "--scale", "0.01", "--rounds", "1", "--dir", str(data)]
    return [sys.executable, "-m", "benchmarks.comparison", *small, *more]


@pytest.mark.long
def test_a_tiny_run_measures_reports_and_is_resumed(tmp_path: Path) -> None:
    output = tmp_path / "run.json"
    command = _command(tmp_path, "--rows", "latency,idle", "--other", shlex.join(chronik.program()), "--output", str(output))
    first = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)
    assert first.returncode == 0, first.stderr
    figures = {(figure["system"], figure["workload"]): figure["values"] for figure in json.loads(output.read_text())["figures"]}
    for system in ("chronik", "other"):
        assert 0 < figures[system, "latency"]["p50_ms"] <= figures[system, "latency"]["p99_ms"]
        assert figures[system, "idle"]["start_s"] > 0 and figures[system, "idle"]["rss_mb"] > 10
    assert re.search(r"\| 100 records/s +\| p50 ms", first.stdout) and "÷ other" in first.stdout
    assert list((tmp_path / "data").iterdir()) == []
    # All results exist, so no workload runs again.
    again = subprocess.run([*command[:-2], "--resume", str(output)], cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert again.returncode == 0 and "has started" not in again.stderr
    assert "start, then idle" in again.stdout


def test_ctrl_c_leaves_no_process_and_no_file_behind(tmp_path: Path) -> None:
    output = tmp_path / "run.json"
    harness = subprocess.Popen(
        _command(tmp_path, "--rows", "latency", "--rounds", "100", "--output", str(output)),
        cwd=ROOT,
        stderr=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert harness.stderr is not None
        for line in harness.stderr:
            if "has started" in line:
                break
        end = time.monotonic() + 20
        while len(family := psutil.Process(harness.pid).children(recursive=True)) < 4 and time.monotonic() < end:
            time.sleep(0.05)
        assert len(family) >= 4, "three nodes and a client"
        harness.send_signal(signal.SIGINT)
        text, errors = harness.communicate(timeout=WAIT_S)
        assert harness.returncode == 130, errors
        assert "stopped by SIGINT" in errors and "Traceback" not in errors
        _, alive = psutil.wait_procs(family, timeout=WAIT_S)
        assert alive == []
        assert list((tmp_path / "data").iterdir()) == []
        assert "chronik: version" in text and output.exists()
    finally:
        harness.kill()
        harness.wait()
