"""Fits the advice for a disk that lacks space to what fills it. Pure."""

from __future__ import annotations

import msgspec

from broker.node.health.problems import DELETE_TOPICS, Problem
from chronik._values.size import size_text

TOPICS_SHARE_MIN = 0.1
"""Deleting records is no remedy while topics hold less than this share of the used space."""
FREE_OTHER_FILES = "remove other programs' files from the disk"


def with_use(problem: Problem, topic_bytes: int | None, used_bytes: int, newer_bytes: int) -> Problem:
    """Add the size of the topics to a problem that advises deleting them, and change that advice if they are small.

    `topic_bytes` is None while it is unknown. `newer_bytes` were written to the disk after the topics were counted, so they may be records.
    """
    if topic_bytes is None or DELETE_TOPICS not in problem.action:
        return problem
    worthwhile_bytes = TOPICS_SHARE_MIN * used_bytes
    is_worth_deleting = topic_bytes >= worthwhile_bytes
    if not is_worth_deleting and topic_bytes + newer_bytes >= worthwhile_bytes:
        return problem  # the next count decides
    reason = f"{problem.reason}; topics hold {size_text(topic_bytes)} of the {size_text(used_bytes)} in use"
    action = problem.action if is_worth_deleting else problem.action.replace(DELETE_TOPICS, FREE_OTHER_FILES)
    return msgspec.structs.replace(problem, reason=reason, action=action)
