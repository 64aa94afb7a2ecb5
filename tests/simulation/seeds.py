"""The seeds that the tests run. `make sim` runs many more."""

import os

SEEDS = int(os.environ.get("CHRONIK_SIM_TASK_SEEDS", "1"))
"""Of each scene of whole nodes."""
FIRST_SEED = 3
"""Of the long scenes of an operator. Its producers are of medium speed; the fastest ones make a run several times as long."""
_FEW_EVENTS = {"nodes": 3, "event_seconds": 8}
SHORT_RUNS = {
    "replication": (4, {}),
    "coordinators": (3, {}),
    "consumers": (3, {}),
    "streams": (2, {}),
    "cleaning": (1, {}),
    "markers": (5, {}),
    "cluster": (4, _FEW_EVENTS),
    "older_disks": (0, {"nodes": 3, "rounds": 1}),
    "pipelining": (4, _FEW_EVENTS),
    "wide": (4, _FEW_EVENTS),
    "firewall": (0, _FEW_EVENTS),
    "queues": (4, _FEW_EVENTS),
    "order": (4, _FEW_EVENTS),
    "limits": (1, _FEW_EVENTS),
    "letters": (2, _FEW_EVENTS),
    "starts": (2, _FEW_EVENTS),
    "operators": (3, _FEW_EVENTS),
    "mirrors": (1, {}),
    "restores": (0, {"scene": "short"}),
}
"""A short seed of each workload, and its options."""
