"""The terms that a node takes after an outage, when its data directory may be an older copy (docs/adr/0123, 0157)."""

from __future__ import annotations

from broker.io.seal import Seal
from broker.metadata.operations.controller import sleep
from broker.metadata.terms import term_after, time_to_pass_ms
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from broker.replicas.lost_node import highest_term

COPY_WAIT_S = 1
COPY_WAIT_S_CLUSTER = 3
"""A forgotten history may have ended a moment ago, with a term of this very second. In a cluster, a few more elections may have followed."""


async def wait_for_clock(base: NodeBase) -> None:
    """Wait until the clock has passed the terms that were taken in the last seconds. Only a start right after another one waits for long."""
    now_ms, written_ms = base.wall_time_ms(), base.provenance.written_ms
    waits_ms = [time_to_pass_ms(highest_term(log), written_ms, now_ms) for log in base.store.groups.values()]
    if base.provenance.seal is Seal.COPIED:
        seconds = COPY_WAIT_S_CLUSTER if base.config.cluster_enabled else COPY_WAIT_S
        waits_ms.append(seconds * 1000 - now_ms % 1000)
    if any(waits_ms):
        await sleep(base.clock, max(waits_ms) + 1)


def jump_terms(base: NodeBase, member: Member) -> None:
    """Make the next election of each recovered group skip terms. Call it before the driver starts.

    An older copy has forgotten its last terms. If they were used again, other entries would have the index and term of the forgotten ones, and
    Raft would take them for the same. So would consumers, which also ignore a leader whose epoch is below one that they know.
    """
    now_ms = base.wall_time_ms()
    for group in member.driver.groups.values():
        if not group.fresh:
            member.driver.elections.skip_to(group, term_after(group.term, base.provenance.written_ms, now_ms))
