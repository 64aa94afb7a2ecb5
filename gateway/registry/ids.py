"""Chooses the ids of new schemas, so that none that a client has cached gets a second meaning (docs/adr/0157). No I/O.

While `_schemas` cannot have lost a record, ids count 1, 2, 3. After that, a lost schema may have had any id above the highest known one. Each process
then counts on from a random place. Clocks are of no use here: 31 bits allow only a few ids a second, and a deployment registers hundreds.
"""

from __future__ import annotations

from random import Random, SystemRandom

from gateway.registry.state import State

RANDOM_STARTS = range(100_000_000, 2_000_000_000)
"""Far above the ids that count from 1. The rest of the 31 bits is left to registries that take the topic over, and count on from its highest id."""


class SchemaIds:
    """The ids of one process. Its place is only in memory, so no restore takes it back. For one thread at a time."""

    def __init__(self, random: Random | None = None) -> None:
        self._next = (random or SystemRandom()).choice(RANDOM_STARTS)

    def take(self, state: State, is_complete: bool) -> int:
        """Return an unused id. `is_complete`: `state` is known to account for every id that was ever issued."""
        if is_complete:
            return state.last_id + 1
        while state.has_id(self._next):
            self._next += 1
        self._next += 1
        return self._next - 1
