"""The recorded content that 0.8.0 added: a started Celery task, and a failed one that is kept.

The counts of failures and the quiet time of a slow rate are stored, too, but last for a day at most.
"""

import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.releases.additions_0_6 import Warehouse
from tests.support.processes import wait_until

GROUP = "workshop.workers"
DEAD_LETTERS = (f"dlq.{GROUP}", "dlq.celery.workers")
"""0.8.0 keeps them for 30 days, and the recording must last."""


class Workshop(Warehouse):
    """Runs `workshop.py` and the commands of one version on a cluster."""

    script = Path(__file__).with_name("workshop.py")

    def jobs(self, state):
        return self.ask(f"jobs {GROUP} --{state}")["jobs"]

    @contextmanager
    def working(self):
        """Run a worker whose task has begun, and kill it in the end. The nodes must have stopped by then, or they make a dead letter."""
        self.folder.mkdir()
        with subprocess.Popen([sys.executable, "-P", self.script], cwd=self.folder, env=self._environment) as worker:
            try:
                wait_until("the failed task", lambda: self.jobs("dead"))
                wait_until("the started task", lambda: [one for one in self.jobs("running") if one["has_begun"]])
                for topic in DEAD_LETTERS:
                    self.run(f"chronik config set topic {topic} retention.ms=-1")
                yield
            finally:
                worker.kill()
