"""Finds the topics that match a member's regular expression. A long search continues in later operations of the group."""

from __future__ import annotations

from collections.abc import Callable
from operator import is_

from broker.coordinator.groups.consumer.group import ConsumerGroup
from broker.settings.patterns import matcher
from chronik._kafka.errors import ErrorCode, KafkaError

PATTERNS_MAX = 100
"""Different ones in a group."""
INSTRUCTIONS_MAX = 10_000
STEP_WORK, NAME_WORK = 1_000_000, 1_000
"""Length of a name times the instructions of the expression, and the cost of a call in that unit. Each may take 7 ns."""


def check_pattern(group: ConsumerGroup, pattern: str) -> None:
    """Raise KafkaError unless a member may subscribe to it."""
    known = group.subscriptions.patterns
    if not pattern or pattern in known:
        return
    if len(known) >= PATTERNS_MAX:
        raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION, f"The members of a group may use at most {PATTERNS_MAX} different expressions.")
    if matcher(pattern)[1] > INSTRUCTIONS_MAX:
        raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION, "The regular expression is too complex; use fewer counted repetitions.")


def maybe_search(group: ConsumerGroup, pattern: str, visible: Callable[[str], bool]) -> None:
    """Search again if topics or rights have changed. `visible`: whether the member may describe a topic."""
    image, subscriptions, timer = group.surroundings.image(), group.subscriptions, ("search", pattern)
    basis = image.topics, image.acls, image.broker_configs
    searched = subscriptions.searched.get(pattern)
    if (searched is not None and all(map(is_, basis, searched))) or group.has_timer(timer):
        return
    matches, instructions = matcher(pattern)
    names = iter(image.topics)
    found: list[str] = []

    def step() -> None:
        if pattern not in subscriptions.patterns:
            return
        work = 0
        for name in names:
            if matches(name) is not None and visible(name):
                found.append(name)
            work += NAME_WORK + instructions * len(name)
            if work >= STEP_WORK:
                group.later(timer, 1, step)
                return
        if group.maybe_set_matches(pattern, frozenset(found)):
            subscriptions.searched[pattern] = basis

    step()
