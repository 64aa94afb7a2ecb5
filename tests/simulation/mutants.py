"""`python -m tests.simulation.mutants`: break one rule at a time; the simulator must notice. A surviving mutant shows an untested rule.

Each mutant replaces one small function of the real code. It is killed by a broken invariant, by a check in the code, or if there is no progress
after healing.
"""

from __future__ import annotations

import argparse
import multiprocessing
import re
import sys
from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from broker.version import running
from tests.simulation.backup.mutants import BACKUP_MUTANTS, HISTORY_MUTANTS, TIERING_MUTANTS
from tests.simulation.backup.restore_mutants import LATER_MUTANTS, REPLACEMENT_MUTANTS, RESTORE_MUTANTS
from tests.simulation.cleaning.mutants import CLEANING_MUTANTS, MARKER_MUTANTS
from tests.simulation.coordinator_mutants import COORDINATOR_MUTANTS
from tests.simulation.firewall.mutants import FIREWALL_MUTANTS
from tests.simulation.group_mutants import CONSUMER_MUTANTS, STREAMS_MUTANTS
from tests.simulation.jobs.limit_mutants import LIMIT_MUTANTS
from tests.simulation.jobs.mutants import LETTER_MUTANTS, OPERATOR_MUTANTS, ORDER_MUTANTS, QUEUE_MUTANTS, START_MUTANTS
from tests.simulation.jobs.thinning_mutants import THINNING_MUTANTS, TIERED_JOB_MUTANTS
from tests.simulation.mirrors.mutants import MIRROR_MUTANTS
from tests.simulation.mutation import Mutant, is_finding, mutated
from tests.simulation.pipelining.mutants import PIPELINING_MUTANTS
from tests.simulation.replication_mutants import REPLICATION_MUTANTS
from tests.simulation.whole.clock_mutants import CLOCK_MUTANTS
from tests.simulation.whole.mutants import NODE_MUTANTS, OLDER_DISK_MUTANTS
from tests.simulation.wide.mutants import WIDE_MUTANTS
from tests.simulation.workloads import run_seed
from tests.support.examples import some

MUTANTS: dict[str, Mapping[str, Mutant]] = {
    "replication": REPLICATION_MUTANTS,
    "coordinators": COORDINATOR_MUTANTS,
    "consumers": CONSUMER_MUTANTS,
    "streams": STREAMS_MUTANTS,
    "cleaning": CLEANING_MUTANTS,
    "markers": MARKER_MUTANTS,
    "cluster": NODE_MUTANTS,
    "older_disks": OLDER_DISK_MUTANTS,
    "pipelining": PIPELINING_MUTANTS,
    "wide": WIDE_MUTANTS,
    "firewall": FIREWALL_MUTANTS,
    "queues": QUEUE_MUTANTS,
    "order": ORDER_MUTANTS,
    "limits": LIMIT_MUTANTS,
    "letters": LETTER_MUTANTS,
    "starts": START_MUTANTS,
    "operators": OPERATOR_MUTANTS,
    "mirrors": MIRROR_MUTANTS,
    "tiering": TIERING_MUTANTS,
    "backup": BACKUP_MUTANTS,
    "thinning": THINNING_MUTANTS,
    "tiered_jobs": TIERED_JOB_MUTANTS,
    "history": HISTORY_MUTANTS,
    "restores": RESTORE_MUTANTS,
    "replacements": REPLACEMENT_MUTANTS,
    "later": LATER_MUTANTS,
    "clocks": CLOCK_MUTANTS,
}
"""By the workload that finds them, then by name. A name begins with its feature and a colon."""


class Verdict(NamedTuple):
    """`seed` has killed the mutant, as the last of `runs` runs. None: no seed has, and `text` says why."""

    name: str
    seed: int | None
    runs: int
    text: str


def hunt(workload: str, name: str, seeds: int) -> Verdict:
    """Run at most this many seeds, from the mutant's own on, until a check fails. Raises the error of a mutant that does not fit the code."""
    mutant = MUTANTS[workload][name]
    text = "survived"
    with mutated(mutant):
        for runs, seed in enumerate(range(mutant.seed, mutant.seed + seeds), 1):
            try:
                run_seed(seed, workload, **mutant.options)
            except Exception as error:
                if not is_finding(error):
                    raise
                found = str(error).partition("\n")[0]
                if re.search(mutant.finding, found):
                    return Verdict(name, seed, runs, found)
                text = f"never {mutant.finding}, but seed {seed}: {found}"
    return Verdict(name, None, seeds, text)


def hunt_caught(seeds: int, job: tuple[str, str]) -> Verdict:
    workload, name = job
    try:
        return hunt(workload, name, seeds)
    except Exception as error:  # noqa: BLE001 - reported with its mutant
        return Verdict(name, None, 0, f"the mutant does not fit the code: {error!r}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=500, help="at most this many for each mutant")
    parser.add_argument("--workload", choices=[*MUTANTS], default="")
    parser.add_argument("--only", default="", help="a pattern for the names")
    parser.add_argument("--processes", type=int, default=2)
    options = parser.parse_args()
    if running() == "compiled":
        parser.error("mutants replace functions, which compiled code does not notice; run with CHRONIK_COMPILED=0")
    workloads = [options.workload] if options.workload else MUTANTS
    jobs = some([(workload, name) for workload in workloads for name in MUTANTS[workload] if re.search(options.only, name)])
    survived = 0
    print(f"{'mutant':72} {'runs':>4} {'seed':>5}  killed by")
    with multiprocessing.Pool(options.processes) as pool:
        for verdict in pool.imap_unordered(partial(hunt_caught, options.seeds), jobs):
            seed = "-" if verdict.seed is None else verdict.seed
            print(f"{verdict.name:72} {verdict.runs:4} {seed:>5}  {verdict.text[:110]}", flush=True)
            survived += verdict.seed is None
    print(f"{len(jobs) - survived} of {len(jobs)} mutants killed")
    return 1 if survived else 0


if __name__ == "__main__":
    sys.exit(main())
