"""The table of all workloads, and one run of one of them. `make sim`, `make mutants` and the tests read it.

A workload is a class, or another callable, that takes a seed and returns a `Simulation`. To add one, add a line to WORKLOADS. Its mutants need
a line in `tests.simulation.mutants`.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from tests.simulation.backup.backup import Backup
from tests.simulation.backup.history import History
from tests.simulation.backup.later_records import LaterRecords
from tests.simulation.backup.replacements import Replacements
from tests.simulation.backup.tiering import Tiering
from tests.simulation.backup.topic_restores import TopicRestores
from tests.simulation.cleaning.markers import PassingProducers
from tests.simulation.cleaning.workload import KeyValues
from tests.simulation.cluster import Cluster
from tests.simulation.consumers import Consuming
from tests.simulation.coordinating import Coordinating
from tests.simulation.firewall.workload import Firewall
from tests.simulation.garbage import rare_collections
from tests.simulation.jobs.cluster import QueueCluster
from tests.simulation.jobs.letters import LetterCluster
from tests.simulation.jobs.limits import LimitedCluster
from tests.simulation.jobs.operators import OperatedCluster
from tests.simulation.jobs.order import OrderedCluster
from tests.simulation.jobs.starts import StartingCluster
from tests.simulation.jobs.thinning import ThinnedCluster, TieredJobs
from tests.simulation.mirrors.workload import Mirroring
from tests.simulation.pipelining.workload import Pipelining
from tests.simulation.scheduler import Scheduler
from tests.simulation.streams import Streaming
from tests.simulation.whole.clocks import WrongClocks
from tests.simulation.whole.cluster import WholeCluster
from tests.simulation.whole.older_disks import OlderDisks
from tests.simulation.wide.workload import Wide
from tests.simulation.workload import Replication
from tests.support.strict import strict_coordinators


class Simulation(Protocol):
    """One run of a workload. `counts`: how often each fault and each rare event has happened."""

    scheduler: Scheduler
    counts: Counter[str]

    def run(self) -> None:
        """Play all steps and check the result. Raises Broken."""


WORKLOADS: dict[str, Callable[..., Simulation]] = {
    "replication": partial(Cluster, clients=Replication),
    "coordinators": partial(Cluster, clients=Coordinating),
    "consumers": partial(Cluster, clients=Consuming),
    "streams": partial(Cluster, clients=Streaming),
    "cleaning": partial(Cluster, clients=KeyValues),
    "markers": partial(Cluster, clients=PassingProducers),
    "cluster": WholeCluster,
    "older_disks": OlderDisks,
    "pipelining": Pipelining,
    "wide": Wide,
    "firewall": Firewall,
    "queues": QueueCluster,
    "order": OrderedCluster,
    "limits": LimitedCluster,
    "letters": LetterCluster,
    "starts": StartingCluster,
    "operators": OperatedCluster,
    "mirrors": Mirroring,
    "tiering": Tiering,
    "backup": Backup,
    "thinning": ThinnedCluster,
    "tiered_jobs": TieredJobs,
    "history": History,
    "restores": TopicRestores,
    "replacements": Replacements,
    "later": LaterRecords,
    "clocks": WrongClocks,
}


@dataclass
class Result:
    seed: int
    fingerprint: str
    events: int
    counts: Counter[str]


def run_seed(seed: int, workload: str = "replication", **options: Any) -> Result:
    """One whole run, which the seed determines. The workload gets `options` as keyword arguments.

    Raises:
        Broken: an invariant does not hold; its text says which. Run the same seed again to see it again.
    """
    disabled = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        with strict_coordinators(), rare_collections():
            simulation = WORKLOADS[workload](seed, **options)
            simulation.run()
    except Exception as error:
        error.add_note(f"repeat with: make sim SEED={seed} WORKLOAD={workload}" + (f", and {options}" if options else ""))
        raise
    finally:
        logging.disable(disabled)
    return Result(seed, simulation.scheduler.fingerprint(), simulation.scheduler.events, simulation.counts)
