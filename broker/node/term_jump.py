"""The terms that a node takes after an outage, when its data directory may be an older copy (docs/adr/0123)."""

from __future__ import annotations

from broker.metadata.operations.epochs import FIRST_EPOCH_MAX
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member

TERMS_SKIPPED = (16, 272)
TERMS_BEGIN_MS = 1_767_225_600_000
"""The start of 2026. After an outage, a term is the number of seconds since then."""


def term_after_outage(term: int, voters: int, now_ms: int, skipped: int) -> int:
    """Return the lowest term for a group's next election. `skipped`: a random number of terms, for when the clock is of no use.

    Elections are rarer than seconds, so the time is above all terms that an older copy has forgotten.
    """
    seconds = (now_ms - TERMS_BEGIN_MS) // 1000
    by_time = seconds if seconds < FIRST_EPOCH_MAX else 0  # a wrong clock must not use up the epochs
    if voters <= 2:  # each takes part in every election, so only clients can know of later terms
        return max(by_time, term + 1)
    return by_time if by_time >= term + TERMS_SKIPPED[0] else term + skipped


def jump_terms(base: NodeBase, member: Member) -> None:
    """Make the next election of each recovered group skip terms. Call it before the driver starts.

    An older copy has forgotten its last terms. If they were used again, other entries would have the index and term of the forgotten ones, and
    Raft would take them for the same. So would consumers, which also ignore a leader whose epoch is below one that they know.
    """
    skipped = base.random.randrange(*TERMS_SKIPPED)
    now_ms = base.wall_time_ms()
    for group in member.driver.groups.values():
        if not group.fresh:
            term = term_after_outage(group.term, len(group.core.membership.voters), now_ms, skipped)
            member.driver.elections.skip_to(group, term)
