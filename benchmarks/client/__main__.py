"""`python -m benchmarks.client JOB`: one client process, started by `benchmarks.context`."""

from __future__ import annotations

import sys

from benchmarks.client import exactly_once, failover, flood, groups, latency, paced_transactions, produce, replay, transactions
from benchmarks.client.job import Job

KINDS = {
    "produce": produce.run,
    "latency": latency.run,
    "failover": failover.run,
    "transactions": transactions.run,
    "paced-transactions": paced_transactions.run,
    "exactly-once": exactly_once.run,
    "flood": flood.run,
    "groups": groups.run_groups,
    "commits": groups.run_commits,
    "paced-commits": groups.run_paced_commits,
    "single-batches": replay.run_writer,
    "replay": replay.run_reader,
}


def main() -> int:
    job = Job(sys.argv[1])
    KINDS[job.kind](job)
    return 0


if __name__ == "__main__":
    sys.exit(main())
