"""A mutant is the real code with one rule broken. This module applies one, and tells a check that has noticed it from a mistake in the mutant."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from chronik._base.errors import WalError
from tests.simulation.invariants import Broken

PACKAGES = ("raft", "wal", "broker", "chronik")
Patch = tuple[Any, str, Any]
"""(class or module, attribute, replacement)"""


@dataclass(frozen=True)
class Mutant:
    """`patches` returns what to replace. `options` go to the workload.

    CI runs the mutants that have a `finding`: a pattern for the text of the check that must fail. It begins with `seed`, which `make mutants`
    prints, and goes on with the next seeds if a change of the code has shifted the runs.
    """

    patches: Callable[[], list[Patch]]
    finding: str = ""
    seed: int = 0
    options: Mapping[str, Any] = field(default_factory=dict)


@contextmanager
def mutated(mutant: Mutant) -> Iterator[None]:
    """Apply a mutant for the duration of the block, in its module and wherever its module's name was imported."""
    undo: list[Patch] = []
    try:
        for owner, attribute, replacement in mutant.patches():
            original = getattr(owner, attribute)
            users = [owner]
            if not isinstance(owner, type):
                users += [m for n, m in sys.modules.items() if n.split(".")[0] in PACKAGES and m is not owner and vars(m).get(attribute) is original]
            for user in users:
                undo.append((user, attribute, original))
                setattr(user, attribute, replacement)
        yield
    finally:
        for owner, attribute, original in reversed(undo):
            setattr(owner, attribute, original)


def is_finding(error: BaseException) -> bool:
    """Whether a check of the simulator or of the product has failed. A node that stops with a TypeError, say, shows only a mistake in the mutant."""
    while isinstance(error, Broken) and error.__cause__ is not None:
        error = error.__cause__
    return isinstance(error, Broken | WalError)
