"""The comparison with a warm Kafka: end of the warm-up, order of the turns, failures, and the report."""

from __future__ import annotations

import random
from dataclasses import replace
from unittest.mock import MagicMock

import pytest

from benchmarks.comparison import disk, report
from benchmarks.comparison.__main__ import main
from benchmarks.comparison.cluster import token_header
from benchmarks.comparison.rows import ROWS
from benchmarks.comparison.run import Comparison, Plan
from benchmarks.comparison.warming import is_warm
from benchmarks.results import Figure, Results
from benchmarks.tests.support import results, rounds


def steps(costs, compiling=0):
    return [{"cpu_s_per_gb": cost, "compiling_percent": compiling, "seconds": 3 * (place + 1)} for place, cost in enumerate(costs)]


def warm_up(row, costs):
    return [Figure("kafka", f"{row}, warm-up", place, values) for place, values in enumerate(steps(costs))]


def cells(text):
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines() if line.startswith("| ")]


@pytest.mark.parametrize(
    ("costs", "warm"),
    [
        pytest.param([10] * 5, False, id="too few steps"),
        pytest.param([90, 40, 20, 10, 11, 10, 10, 9, 11], True, id="level"),
        pytest.param([90, 80, 70, 60, 50, 200], False, id="one slow step in a fall"),
        pytest.param([10, 10, 10, 10, 10, 2], True, id="one fast step on a level"),
        pytest.param([0.995**step for step in range(60)], False, id="slow fall"),
    ],
)
def test_warm_when_the_cost_stops_falling(costs, warm):
    assert is_warm(steps(costs)) == warm


def test_a_level_cost_is_not_warm_while_the_compilers_work():
    assert not is_warm(steps([10] * 9, compiling=30))


def test_noise_neither_ends_a_steep_fall_nor_prevents_the_end():
    source = random.Random(1)
    for _ in range(50):
        noisy = steps([(10 + 100 * 0.8**step) * source.uniform(0.9, 1.1) for step in range(90)])
        assert next(count for count in range(90) if is_warm(noisy[:count])) > 20


def test_the_report_has_medians_ranges_and_ratios():
    rates = {"kafka": [100], "chronik": [90, 70, 80], "before": [40]}
    measured = [figure for name, values in rates.items() for figure in rounds(name, "produce", "mb_per_s", *values)]
    found = results(*measured, *warm_up("produce", [9] * 6))
    assert cells(report.text(found))[:2] == [
        ["workload", "", "before", "Chronik", "Kafka", "÷ before", "÷ Kafka"],
        ["produce 1 KB, burst", "MB/s", "40.0", "80.0 (70.0–90.0)", "100.0", "2.00", "0.80"],
    ]
    assert cells(report.text(found, hidden="before"))[0] == ["workload", "", "Chronik", "Kafka", "÷ Kafka"]


@pytest.mark.parametrize(
    ("costs", "saturated", "shown", "ended"),
    [
        ([9] * 6, False, ["50.0", "0.40"], "level CPU time"),
        ([9] * 6, True, ["saturated", ""], "level CPU time"),
        ([9, 8], False, ["cold", ""], "the cap"),
    ],
)
def test_the_report_leaves_out_a_cold_or_saturated_system(costs, saturated, shown, ended):
    kafka = Figure("kafka", "latency", 0, {"cpu_percent": 50, "saturated": saturated, "in_sync": 2})
    text = report.text(results(*warm_up("latency", costs), kafka, *rounds("chronik", "latency", "cpu_percent", 20)))
    assert cells(text)[1][2:] == ["20.0", *shown]
    assert cells(text)[3][1] == ended
    assert "kafka, latency, round 1: a replica was not in sync" in text


def test_the_report_gives_the_share_that_the_host_took():
    found = results(*(Figure("chronik", "produce", place, {"mb_per_s": 1}, {"stolen_percent": stolen}) for place, stolen in enumerate((2, 10))))
    found.about["cores"] = 2
    assert "The host took away 3.0 % of the CPU time, and 5.0 % in the worst round." in report.text(found)


def test_systems_take_turns_and_only_a_failed_row_is_measured_again(tmp_path, monkeypatch):
    monkeypatch.setattr(disk, "settle", lambda _directory: None)
    monkeypatch.setattr(disk, "speed", lambda _directory, _size: {})
    columns = {name: MagicMock(label=name, placement=dict, context=MagicMock(machine_state=dict)) for name in "ab"}
    turns = []

    def load(target):
        turns.append(target.cluster.label)
        return {"mb_per_s": 1, "failed": len(turns) == 1}

    rows = [replace(row, load=load) for row in ROWS if row.key in ("produce", "sustained")]
    path, plan = tmp_path / "results.json", Plan(tmp_path, rounds=2, scale=1, warm_s_max=0)
    Comparison(columns, Results(path), plan).run(rows)
    assert "".join(turns) == "abb" + "abba"
    assert "a, produce: FAILED" in report.text(Results.load(path))
    Comparison(columns, Results.load(path), plan).run(rows)
    assert "".join(turns[7:]) == "abba"
    assert "FAILED" not in report.text(Results.load(path))


def test_an_unknown_row_is_refused_with_the_choices(capsys):
    with pytest.raises(SystemExit):
        main(["--rows", "produce,nothing"])
    assert "--rows has no 'nothing'; choose from java-produce" in capsys.readouterr().err


def test_a_token_file_that_is_still_empty_is_read_once_it_is_filled(tmp_path, monkeypatch):
    file = tmp_path / "admin.header"
    contents = iter(["", "Authorization: Bearer local-1\n"])
    monkeypatch.setattr("time.sleep", lambda _seconds: file.write_text(next(contents)))
    assert token_header(file) == ("Authorization", "Bearer local-1")
