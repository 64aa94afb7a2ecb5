"""`python -m tests.conformance.kafka_tests [pattern ...]`: Apache Kafka's own integration tests against real nodes.

The jars come from Maven Central into `.venv/conformance/kafka_tests`. `classes.txt` selects the tests, and `standin/` gives each a new cluster.
The suite fails on a failure that is not in `expected_failures.txt`, and on a listed test that passes.
Results are stored as they come, so a run can be split: `--minutes 5`, and then `--continue --minutes 5` until no test is left.
"""

from __future__ import annotations

import argparse
import re
import shutil
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing
from pathlib import Path

from tests.conformance.kafka_tests.jvm import HOME, Jvm, Result, build
from tests.conformance.kafka_tests.verdict import LIST, UNEXPECTED_FAILURE, UNEXPECTED_PASS, expected_failures, verdict

RESULTS = HOME / "results.tsv"
LOGS = HOME / "logs"
SHORT = r"^(Heartbeat|JoinGroup|SyncGroup|LeaveGroup|DeleteGroups|DeleteTopics|OffsetDelete|TxnOffsetCommit)RequestTest\.|^DeleteRecordsCommandTest\."
NOT_RUN = "NOT RUN"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.conformance.kafka_tests", description="Run Kafka's own tests against our nodes.")
    parser.add_argument("patterns", nargs="*", help="regular expressions for Class.method, or `short` for a few minutes' worth; default all")
    parser.add_argument("--continue", dest="continues", action="store_true", help="run only the tests that have no stored result")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="start no test after this time")
    parser.add_argument("--first-port", type=int, default=26000, help="the first of 900 ports for the nodes")
    return parser.parse_args()


def stored_results() -> dict[str, Result]:
    """Read the latest result of each test."""
    lines = RESULTS.read_text().splitlines() if RESULTS.exists() else []
    return {name: Result(*fields) for name, *fields in (line.split("\t") for line in lines)}


def run(tests: dict[str, str], reasons: dict[str, str], options: argparse.Namespace) -> dict[str, Result]:
    """Run tests until the time is over. The nodes' logs of each failed test are kept."""
    results = {}
    deadline = time.monotonic() + 60 * options.minutes
    with tempfile.TemporaryDirectory(prefix="kafka-tests-") as directory, closing(Jvm(Path(directory), options.first_port)) as jvm:
        for name, junit_id in tests.items():
            started = time.monotonic()
            if started > deadline:
                break
            result = jvm.run(junit_id)
            results[name] = result
            with RESULTS.open("a") as file:
                print(name, *result, sep="\t", file=file)
            print(f"{verdict(result, reasons.get(name))}  {name}  {time.monotonic() - started:.0f} s", flush=True)
            shutil.rmtree(LOGS / name, ignore_errors=True)
            if result.outcome == "failed":
                shutil.copytree(directory, LOGS / name, ignore=shutil.ignore_patterns("data-*", "kafka*"))
            clear(Path(directory))
    return results


def clear(folder: Path) -> None:
    """Delete the clusters and the output of the last test."""
    (folder / "jvm.log").write_text("")
    for cluster in folder.glob("cluster-*"):
        shutil.rmtree(cluster, ignore_errors=True)  # a killed node may still be writing


def report(names: list[str], results: dict[str, Result], reasons: dict[str, str]) -> int:
    """Print the unexpected results and the counts. Returns the exit status."""
    verdicts = {name: verdict(results[name], reasons.get(name)) if name in results else NOT_RUN for name in names}
    for name, found in verdicts.items():
        if found in (UNEXPECTED_FAILURE, UNEXPECTED_PASS):
            print(f"{found}  {name}  {results[name].message[:300]}")
    counts = Counter(verdicts.values())
    for found, count in sorted(counts.items()):
        print(f"{count:5}  {found}")
    print(f"Whole messages are in {RESULTS}, and the logs of failed tests in {LOGS}.")
    return int(any(counts[found] for found in (UNEXPECTED_FAILURE, UNEXPECTED_PASS, NOT_RUN)))


def main() -> int:
    options = parse_arguments()
    missing = [name for name in ("java", "javac", "mvn") if shutil.which(name) is None]
    if missing:
        print(f"SKIPPED: {' and '.join(missing)} not found; Kafka's own tests were not run")
        return 0
    tests = build()
    reasons = expected_failures(LIST.read_text())
    unknown = reasons.keys() - tests.keys()
    if unknown:
        sys.exit(f"{LIST} lists tests that do not exist: {', '.join(sorted(unknown))}")
    names = []
    for pattern in options.patterns or [""]:
        matching = [name for name in tests if re.search(SHORT if pattern == "short" else pattern, name)]
        if not matching:
            sys.exit(f"no test matches {pattern!r}; the names are Class.method, of the classes in classes.txt")
        names += matching
    results = stored_results() if options.continues else {}
    results |= run({name: tests[name] for name in names if name not in results}, reasons, options)
    return report(names, results, reasons)


if __name__ == "__main__":
    sys.exit(main())
