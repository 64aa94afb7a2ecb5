"""`python -m benchmarks.comparison`: a secured Chronik beside a secured, warm Apache Kafka. benchmarks/README.md has the method.

Prints progress to standard error, and Markdown tables to standard output. Needs Linux, a JDK, Maven, Go and kcat.
"""

from __future__ import annotations

import argparse
import shlex
import shutil
import sys
import tempfile
from pathlib import Path

from benchmarks.comparison import report
from benchmarks.comparison.cluster import KAFKA_SETTINGS, Cluster
from benchmarks.comparison.report import OPEN, OURS, THEIRS
from benchmarks.comparison.rows import HEADLINES, ROWS, Row
from benchmarks.comparison.run import Comparison, Plan
from benchmarks.context import WorkloadError
from benchmarks.results import Results, about_machine, new_path
from tools.harness import jars
from tools.harness.children import Children, Interrupted
from tools.harness.systems.base import StartError
from tools.harness.systems.chronik import Chronik, OtherVersion
from tools.harness.systems.kafka import Kafka
from tools.harness.systems.processes import ProcessSystem
from tools.harness.systems.security import Security

INTERRUPTED = 130


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.comparison", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    choices = {"rows": [row.key for row in ROWS], "systems": list(report.TITLES)}
    defaults = {"rows": list(HEADLINES), "systems": list(report.TITLES)}
    for flag, known in choices.items():
        explanation = f"any of {', '.join(known)}; separated by commas. Default: {','.join(defaults[flag])}"
        parser.add_argument(f"--{flag}", type=lambda text: text.split(","), default=defaults[flag], help=explanation)
    parser.add_argument("--other", type=shlex.split, help="command line of another version's chronik-server, for a further column")
    parser.add_argument("--name", default=OtherVersion.name, help="name of that column")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-seconds", type=float, default=1800, help="cap of each row's warm-up")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the size of the loads; results below 1 are not representative")
    parser.add_argument("--dir", type=Path, help="directory for the data; default: the system's temporary directory")
    parser.add_argument("--output", type=Path, help="result file; default: a new one in benchmarks/results")
    parser.add_argument("--resume", type=Path, help="measure the rows that are incomplete in this result file; repeat the other options")
    parser.add_argument("--show", type=Path, help="print the tables of this result file, and exit")
    parser.add_argument("--hide", default="", help="a column to leave out of the tables")
    options = parser.parse_args(arguments)
    for flag, known in choices.items():
        if unknown := set(getattr(options, flag)) - set(known):
            parser.error(f"--{flag} has no {min(unknown)!r}; choose from {', '.join(known)}")
    if min(options.rounds, options.scale) <= 0:
        parser.error("--rounds and --scale must be positive")
    if options.name in (*report.TITLES, report.DISK):
        parser.error(f"--name {options.name} is taken; choose another")
    return options


def check_tools(options: argparse.Namespace, rows: list[Row]) -> None:
    needs_java = not set(options.systems) <= {OURS, OPEN} or any(row.client == "java" for row in rows)
    if needs_java and (why := jars.missing()):
        raise StartError(f"{why}; install it, or choose --systems and --rows without Kafka and Java")
    if any(row.reads for row in rows) and not shutil.which("kcat"):
        raise StartError("`kcat` is not on the PATH; install it, or choose --rows without readers")
    if any(row.needs_go for row in rows) and not shutil.which("go"):
        raise StartError("`go` is not on the PATH; install it, or choose --rows without services and distances")


def columns(options: argparse.Namespace, children: Children, directory: Path) -> dict[str, Cluster]:
    security = Security.create(directory / "certificates")

    def cluster(system: ProcessSystem) -> Cluster:
        return Cluster(system, children, directory / system.name, options.scale, security)

    kafka = cluster(Kafka(children))
    kafka.system.settings = KAFKA_SETTINGS
    unsecured = Cluster(Chronik(children), children, directory / OPEN, options.scale, None)
    known = {OURS: cluster(Chronik(children)), OPEN: unsecured, THEIRS: kafka, report.FLUSH: kafka}
    other = {options.name: cluster(OtherVersion(children, options.other))} if options.other else {}
    return other | {name: known[name] for name in known if name in options.systems}


def measure(options: argparse.Namespace, results: Results) -> int:
    rows = [row for row in ROWS if row.key in options.rows]
    check_tools(options, rows)
    if OURS not in options.systems and not options.other and not any(row.step for row in rows):
        raise StartError(f"only Chronik runs these rows; add {OURS} to --systems")
    results.save()
    children = Children()
    children.guard()
    with tempfile.TemporaryDirectory(prefix="comparison-", dir=options.dir) as name:
        plan = Plan(Path(name).resolve(), options.rounds, options.scale, options.warm_seconds)
        try:
            Comparison(columns(options, children, plan.directory), results, plan).run(rows)
        except Interrupted as signal:
            print(f"stopped by {signal}; continue with --resume {results.path}", file=sys.stderr)
            return INTERRUPTED
        finally:
            children.stop_all()
    print(f"results: {results.path}", file=sys.stderr)
    return int(any(figure.error for figure in results.figures))


def main(arguments: list[str]) -> int:
    options = parse(arguments)
    try:
        saved = options.show or options.resume
        results = Results.load(saved) if saved else Results(options.output or new_path(), about_machine(arguments))
        code = 0 if options.show else measure(options, results)
    except (OSError, ValueError, StartError, WorkloadError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    print(report.text(results, options.hide))
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
