"""The terms that a node takes after an outage, when its data directory may be an older copy (docs/adr/0123)."""

from __future__ import annotations

import asyncio

from broker.metadata.operations.controller import sleep
from broker.metadata.operations.epochs import FIRST_EPOCH_MAX
from broker.node.older_copy import Recovered, ask_remembered
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from raft.core.replica_id import node_of

TERMS_SKIPPED = (16, 272)
TERMS_BEGIN_MS = 1_767_225_600_000
"""The start of 2026. After an outage, a term is the number of seconds since then."""
ADDRESSES_WAIT_MS = 2_000
POLL_MS = 20


def term_after_outage(term: int, voters: int, now_ms: int, skipped: int) -> int:
    """Return the lowest term for a group's next election. `skipped`: a random number of terms, for when the clock is of no use.

    Elections are rarer than seconds, so the time is above all terms that an older copy has forgotten.
    """
    seconds = (now_ms - TERMS_BEGIN_MS) // 1000
    by_time = seconds if seconds < FIRST_EPOCH_MAX else 0  # a wrong clock must not use up the epochs
    if voters <= 2:  # each takes part in every election, so only clients can know of later terms
        return max(by_time, term + 1)
    return by_time if by_time >= term + TERMS_SKIPPED[0] else term + skipped


class TermJump:
    """Makes the next election of each recovered group skip terms. Create it before the driver starts.

    An older copy has forgotten its last terms. If they were used again, other entries would have the index and term of the forgotten ones, and
    Raft would take them for the same. So would consumers, which also ignore a leader whose epoch is below one that they know.
    """

    def __init__(self, base: NodeBase, member: Member, recovered: Recovered) -> None:
        self._base = base
        self._member = member
        self._recovered = recovered
        self._groups = [group for group in member.driver.groups.values() if not group.fresh]
        skipped = base.random.randrange(*TERMS_SKIPPED)
        now_ms = base.wall_time_ms()
        for group in self._groups:
            term = term_after_outage(group.term, len(group.core.membership.voters), now_ms, skipped)
            member.driver.elections.skip_to(group, term)

    async def maybe_call_off(self) -> None:
        """Skip no terms if a voter that is no seed remembers this very data directory. Call it before the node registers its new process.

        The node already takes part, so a voter that knows of more does not prove an older copy. Then the terms are skipped.
        """
        base, meta = self._base, self._member.meta_group
        seeds = {seed.node_id for seed in base.links.seeds}
        others = {node_of(voter) for voter in meta.core.membership.voters} - seeds - {base.node_id}
        if not others:
            return
        end_ms = base.clock.now_ms() + ADDRESSES_WAIT_MS
        while not others <= base.links.peers.keys() and base.clock.now_ms() < end_ms:  # they are in the log, which is being applied
            await sleep(base.clock, POLL_MS)
        addresses = [base.links.peers[node] for node in sorted(others) if node in base.links.peers]
        answers = await asyncio.gather(*(ask_remembered(base, address, self._member.identity.directory_id) for address in addresses))
        is_remembered = any(answer.flushed_number for answer in answers)
        may_be_older = any(answer.missing_in(base.incarnation, *self._recovered) for answer in answers)
        if is_remembered and not may_be_older and not self._recovered.is_damaged:  # a damaged directory may lack writes
            for group in self._groups:
                self._member.driver.elections.skip_to(group, 0)
