"""The comparison as Markdown for the docs: figures, warm-up, and everything that makes a figure doubtful."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

from benchmarks.comparison.rows import ROWS, Row
from benchmarks.comparison.warming import WINDOW_MIN, is_warm
from benchmarks.metrics import METRICS, ratio
from benchmarks.results import Results
from benchmarks.workloads.base import Values, medians

OURS, OPEN, THEIRS, FLUSH, DISK = "chronik", "chronik-open", "kafka", "kafka-flush", "disk"
TITLES = {OURS: "Chronik", OPEN: "Chronik without security", THEIRS: "Kafka", FLUSH: "Kafka with flush"}
COLD = "cold"
OTHERS_PERCENT_MAX = 30.0
"""Of one core. It includes the kernel's threads, which write the page cache to the disk."""


def render(rows: Sequence[Sequence[str]], headers: Sequence[str]) -> str:
    """A Markdown table with aligned columns: two text columns, then numbers."""
    widths = [max(len(row[place]) for row in (headers, *rows)) for place in range(len(headers))]

    def line(cells: Sequence[str]) -> str:
        return (
            "| "
            + " | ".join(cell.ljust(width) if place < 2 else cell.rjust(width) for place, (cell, width) in enumerate(zip(cells, widths, strict=True)))
            + " |"
        )

    rule = "|" + "|".join("-" * (width + 2) if place < 2 else "-" * (width + 1) + ":" for place, width in enumerate(widths)) + "|"
    return "\n".join([line(headers), rule, *(line(row) for row in rows)])


def describe(results: Results) -> list[str]:
    """The machine, and all systems with their version and settings."""
    about = results.about
    machine = [f"{about[key]}{unit}" for key, unit in (("processor", ""), ("cores", " cores"), ("memory_gb", " GB"), ("kernel", "")) if key in about]
    software = f"commit {about.get('commit', '')}, Python {about.get('python', '')}, librdkafka {about.get('librdkafka', '')}"
    lines = [f"{about.get('began', '')}, {software}; {', '.join(machine)}"]
    systems = about.get("systems")
    if isinstance(systems, dict):
        lines += [f"{name}: {', '.join(f'{key} {value}' for key, value in described.items())}" for name, described in systems.items()]
    return lines


def warm_up_name(row: Row) -> str:
    """The steps of a warm-up are saved as the rounds of this workload."""
    return f"{row.key}, warm-up"


def _steps(results: Results, row: Row) -> list[Values]:
    return [figure.values for figure in results.figures if figure.workload == warm_up_name(row) and figure.values]


def _withheld(results: Results, column: str, row: Row, metric: str) -> str:
    """Return why a figure proves nothing, or "". A system that falls behind does less work, so its CPU time cannot be compared either."""
    figures = [figure for figure in results.of(column, row.key) if metric in figure.values]
    if not figures:
        return ""
    if column in (THEIRS, FLUSH) and not is_warm(_steps(results, row)):
        return COLD
    saturated = sum(bool(figure.values.get("saturated")) for figure in figures)
    return "saturated" if 2 * saturated > len(figures) else ""


def _line(results: Results, columns: list[str], row: Row, metric: str) -> list[str]:
    reasons = {column: _withheld(results, column, row, metric) for column in columns}
    spreads = {column: None if reasons[column] else results.spread(column, row.key, metric) for column in columns}
    cells = [spread.text(METRICS[metric].digits) if spread else reasons[column] for column, spread in spreads.items()]
    ours = spreads.get(OURS)
    for column in _compared(columns):
        theirs = spreads[column]
        found = ratio(ours.median, theirs.median) if ours and theirs and METRICS[metric].better else None
        cells.append("" if found is None else f"{found:.2f}")
    return cells


def _compared(columns: list[str]) -> list[str]:
    return [column for column in columns if column != OURS] if OURS in columns else []


def figures_table(results: Results, hidden: str = "") -> str:
    columns = [name for name in results.systems if name not in (*TITLES, DISK)] + [name for name in TITLES if name in results.systems]
    columns = [name for name in columns if name != hidden]
    lines = []
    for row in ROWS:
        title = row.title
        for metric in row.metrics:
            cells = _line(results, columns, row, metric)
            if any(cells):
                lines.append([title, METRICS[metric].label, *cells])
                title = ""
    ratios = [f"÷ {TITLES.get(name, name)}" for name in _compared(columns)]
    return render(lines, ["workload", "", *(TITLES.get(name, name) for name in columns), *ratios])


def warm_up_table(results: Results) -> str:
    lines = []
    for row in ROWS:
        if steps := _steps(results, row):
            costs = f"{steps[0]['cpu_s_per_gb']:,.1f} → {medians(steps[-WINDOW_MIN:])['cpu_s_per_gb']:,.1f}"
            compiling = results.median(THEIRS, row.key, "compiling_percent")
            ended = "level CPU time" if is_warm(steps) else "the cap"
            lines.append([row.title, ended, f"{steps[-1]['seconds']:.0f}", costs, "" if compiling is None else f"{compiling:.0f} %"])
    return render(lines, ["warm-up", "ended by", "s", "CPU s/GB", "JIT's share of CPU in Kafka's rounds"]) if lines else ""


def disk_line(results: Results) -> str:
    rate, fsync = (results.spread(DISK, DISK, metric) for metric in ("mb_per_s", "p50_ms"))
    return f"The disk alone writes {rate.text(0)} MB/s. An append of 4 KB with fsync takes {fsync.text(2)} ms." if rate and fsync else ""


def host_line(results: Results) -> str:
    """The share of all cores' time in which a virtual machine wanted to run, and its host ran something else."""
    cores = results.about.get("cores")
    stolen = [figure.machine["stolen_percent"] for figure in results.figures if "stolen_percent" in figure.machine]
    if not stolen or not isinstance(cores, int):
        return ""
    return f"The host took away {statistics.mean(stolen) / cores:.1f} % of the CPU time, and {max(stolen) / cores:.1f} % in the worst round."


def doubts(results: Results) -> list[str]:
    found = []
    for figure in results.figures:
        where = f"{figure.system}, {figure.workload}, round {figure.round + 1}"
        if figure.values.get("leaders", 3) < 3:
            found.append(f"{where}: not every node was a leader")
        if figure.values.get("in_sync", 3) < 3:
            found.append(f"{where}: a replica was not in sync")
        others = figure.machine.get("others_cpu_percent", 0) + figure.machine.get("stolen_percent", 0)
        if others > OTHERS_PERCENT_MAX:
            found.append(f"{where}: kernel, host and other processes took {others:.0f} % of a core")
    return found


def text(results: Results, hidden: str = "") -> str:
    """`hidden`: a column to leave out."""
    figures = figures_table(results, hidden)
    legend = "Medians, with the range of the rounds. ÷ is Chronik's figure divided by the other."
    if COLD in figures:
        legend += f" Kafka is {COLD} where the cap ended its warm-up; raise --warm-seconds."
    about = "\n".join(f"- {line}" for line in describe(results))
    failures = [f"{figure.system}, {figure.workload}: FAILED, {figure.error}" for figure in results.figures if figure.error]
    notes = "\n".join(f"- {line}" for line in failures + doubts(results))
    return "\n\n".join(filter(None, [about, disk_line(results), host_line(results), figures, legend, warm_up_table(results), notes]))
