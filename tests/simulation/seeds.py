"""How many seeds the scenes of whole nodes run in the tests. `make sim` runs more seeds of the workloads."""

import os

SEEDS = int(os.environ.get("CHRONIK_SIM_TASK_SEEDS", "1"))
