"""Results of a run, saved as JSON after every step, so that an interrupted run can be resumed."""

from __future__ import annotations

import json
import os
import platform
import subprocess
import sys
import sysconfig
import time
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path

import confluent_kafka
import psutil

from benchmarks.metrics import Spread
from benchmarks.saturation import reported
from tools.harness.children import ROOT

FOLDER = Path(__file__).parent / "results"
FORMAT = 2


@dataclass(frozen=True, slots=True)
class Figure:
    """Result of one workload on one system in one round. `machine`: load of the machine. `error`: why there are no values. `skipped`: not run."""

    system: str
    workload: str
    round: int
    values: Mapping[str, float] = field(default_factory=dict)
    machine: Mapping[str, float] = field(default_factory=dict)
    error: str = ""
    skipped: bool = False

    @property
    def key(self) -> tuple[str, str, int]:
        return self.system, self.workload, self.round


@dataclass
class Results:
    """All results of one run, in order. `skipped_systems`: reason by system."""

    path: Path
    about: dict[str, object] = field(default_factory=dict)
    figures: list[Figure] = field(default_factory=list)
    skipped_systems: dict[str, str] = field(default_factory=dict)

    @classmethod
    def load(cls, path: Path) -> Results:
        """Load a result file. Raises ValueError for another format version."""
        found = json.loads(path.read_text())
        if found.get("format") != FORMAT:
            raise ValueError(f"{path} has format {found.get('format')}, not {FORMAT}; it cannot be resumed or shown")
        return cls(path, found["about"], [Figure(**figure) for figure in found["figures"]], found["skipped_systems"])

    def add(self, figure: Figure) -> None:
        """Add a result and save the file. Replaces an earlier result of the same system, workload and round."""
        self.figures = [old for old in self.figures if old.key != figure.key]
        self.figures.append(figure)
        self.save()

    def save(self) -> None:
        """Replace the file atomically."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        content = {"format": FORMAT, "about": self.about, "skipped_systems": self.skipped_systems, "figures": [asdict(f) for f in self.figures]}
        temporary = self.path.with_suffix(".tmp")
        temporary.write_text(json.dumps(content, indent=1) + "\n")
        temporary.replace(self.path)

    def has(self, system: str, workload: str, round_: int) -> bool:
        """Whether the workload was completed without failures."""
        return any(figure.key == (system, workload, round_) and not figure.error and not figure.values.get("failed") for figure in self.figures)

    @property
    def systems(self) -> list[str]:
        return list(dict.fromkeys(figure.system for figure in self.figures))

    def of(self, system: str, workload: str) -> list[Figure]:
        return [figure for figure in self.figures if figure.system == system and figure.workload == workload]

    def spread(self, system: str, workload: str, metric: str) -> Spread | None:
        """Median and range of a metric; None when it was not measured. Latencies can be `SATURATED`."""
        values = [reported(figure.values, metric) for figure in self.of(system, workload) if metric in figure.values]
        return Spread.of(values) if values else None

    def median(self, system: str, workload: str, metric: str) -> float | None:
        found = self.spread(system, workload, metric)
        return found.median if found is not None else None


def new_path() -> Path:
    return FOLDER / f"bench-{time.strftime('%Y%m%d-%H%M%S')}.json"


def _commit() -> str:
    """Commit of the checkout, marked as dirty with uncommitted changes; "" outside a checkout."""
    try:
        shown = subprocess.run(["git", "describe", "--always", "--dirty"], cwd=ROOT, capture_output=True, text=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return ""
    return shown.stdout.strip()


def _processor() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return platform.processor()
    return next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), platform.machine())


def interpreter() -> str:
    """The version and the build of this Python. An optimised build takes about a tenth less CPU time."""
    if sys.base_prefix == "/usr":  # Debian's build is optimised, but its options do not show that.
        return f"{platform.python_version()} of the distribution"
    optimised = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    return f"{platform.python_version()} {'with' if optimised else 'without'} --enable-optimizations"


def about_machine(arguments: Iterable[str]) -> dict[str, object]:
    return {
        "began": time.strftime("%Y-%m-%d %H:%M:%S %z"),
        "arguments": [argument.rpartition("/")[2] for argument in arguments],  # without local paths
        "commit": _commit(),
        "processor": _processor(),
        "cores": os.cpu_count(),
        "memory_gb": round(psutil.virtual_memory().total / 1e9, 1),
        "kernel": platform.release(),
        "python": interpreter(),
        "librdkafka": confluent_kafka.libversion()[0],
        "load_before": os.getloadavg(),
    }
