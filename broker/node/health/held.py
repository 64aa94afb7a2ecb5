"""Notices of topics that keep records beyond their retention. An application causes that, so it changes no node's status. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import nlargest

from broker.node.health.differences import NOTICE
from broker.node.health.problems import MIB, Problem
from broker.shares.retention.held import Held
from chronik._values.count import NAMES_MAX
from chronik._values.size import size_text

NOTICED_BYTES_MIN = 16 * MIB
"""A few delayed jobs are ordinary."""
ACTION = "let the group finish its jobs, close the letters, or delete a group that is no longer used (docs/operations/queues.md)"


def held_notices(topics: Iterable[Held]) -> Iterator[Problem]:
    """Of the topics that keep most."""
    for held in nlargest(NAMES_MAX, topics, key=lambda one: one.size_bytes):
        if held.size_bytes >= NOTICED_BYTES_MIN:
            text = f"topic {held.topic} keeps {size_text(held.size_bytes)} beyond its retention, for {' and for '.join(held.holders)}"
            yield Problem("retention_held", NOTICE, text, ACTION)
