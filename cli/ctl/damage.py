"""Reports the damaged batches that a command passes over, so that it prints all other records and still does not end with 0."""

from __future__ import annotations

from chronik._kafka.committed import DamagedBatchError
from cli.ctl.exits import CommandError, Exit, warn
from cli.ctl.output import counted


class DamageWarnings:
    """Warns once of each damaged batch of one topic. A search for the newest records may read a batch several times."""

    def __init__(self, topic: str) -> None:
        self._topic = topic
        self._seen: set[tuple[int, range]] = set()

    def add(self, error: DamagedBatchError) -> None:
        batch = error.partition, error.offsets
        if batch not in self._seen:
            self._seen.add(batch)
            warn(f"skipped: {error}")

    def check(self) -> None:
        """Raise CommandError if any batch was skipped."""
        if self._seen:
            records = counted(sum(len(offsets) for _, offsets in self._seen), "damaged record")
            raise CommandError(Exit.FAILED, f"the output lacks {records} of topic {self._topic}; check the producer that has written them")
