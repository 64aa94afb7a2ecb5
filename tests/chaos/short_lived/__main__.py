"""Runs `tests.chaos.short_lived.run` with both client libraries, or says why Java's is left out."""

import argparse
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.chaos.short_lived import run

SHOWN_OF_A_KIND = 5


def main() -> int:
    parser = argparse.ArgumentParser(description=run.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cycles", type=int, default=100)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--faults", nargs="+", choices=run.FAULTS, default=run.FAULTS)
    parser.add_argument("--dir", help="keep the data here")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that no node is left behind
    clients = ("librdkafka", "java")
    if run.why_no_java():
        print(f"SKIPPED: {run.why_no_java()}")
        clients = ("librdkafka",)
    with tempfile.TemporaryDirectory() as directory:
        anomalies = run.run(options.cycles, options.seed, Path(options.dir or directory), clients, tuple(options.faults))
    kinds: Counter[str] = Counter()
    for text in anomalies:
        kind = text.partition(":")[0]
        kinds[kind] += 1
        if kinds[kind] <= SHOWN_OF_A_KIND:
            print(text)
    return 1 if anomalies else 0


if __name__ == "__main__":
    sys.exit(main())
