"""Statistics and result files."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from benchmarks.metrics import Spread, ratio, shown
from benchmarks.results import Figure, Results, about_machine


def test_median_and_range_of_rounds() -> None:
    assert Spread.of([3.0, 1.0, 2.0]) == Spread(2.0, 1.0, 3.0, 3)
    assert Spread.of([1.0, 2.0]).median == 1.5
    assert Spread.of([2.0]).text(1) == "2.0"
    assert Spread.of([1234.5, 1000.0]).text(0) == "1,117 (1,000–1,234)"
    assert Spread.of([1.01, 1.04]).text(1) == "1.0"  # a range that disappears by rounding is not printed
    assert ratio(3.0, 2.0) == 1.5 and ratio(1.0, 0.0) is None
    assert shown(1.234, "cpu_s_per_gb") == "1.23 s/GB" and shown(3.0, "rounds") == "3"


@pytest.mark.slow
def test_results_are_saved_after_each_step_and_resumed(tmp_path: Path) -> None:
    path = tmp_path / "folder" / "run.json"
    first = Results(path, about_machine(["--other", "/somewhere/on/this/machine.py"]))
    first.add(Figure("chronik", "w", 0, error="broken off"))
    first.add(Figure("chronik", "w", 1, {"mb_per_s": 5.0}, {"load": 0.5}))
    again = Results.load(path)
    assert again.figures == first.figures
    assert not again.has("chronik", "w", 0) and again.has("chronik", "w", 1)
    again.add(Figure("chronik", "w", 0, {"mb_per_s": 6.0}))
    assert again.spread("chronik", "w", "mb_per_s") == Spread(5.5, 5.0, 6.0, 2)
    assert [figure.error for figure in Results.load(path).figures] == ["", ""]
    assert "somewhere" not in path.read_text() and "machine.py" in path.read_text()
    path.write_text(json.dumps({"figures": []}))
    with pytest.raises(ValueError, match="format"):
        Results.load(path)
