"""Decides what a round of the backup uploads, what it keeps from the last manifest, and whether it publishes a new one. Pure.

A chain is continued only within its history, and only while all of its objects are usable. Otherwise its partition is uploaded again.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass

from broker.backup.archive import Chain, Manifest, NodeSettings, Progress
from broker.backup.cutting import ClusterCut, End
from broker.metadata.image import MetadataImage

Chains = dict[bytes, Chain]


@dataclass(frozen=True, slots=True)
class Plan:
    """The decision for one cut. All keys of the type bytes are group ids."""

    cut: ClusterCut
    metadata: bytes
    publishes: bool
    """False if the last manifest describes this cut already."""
    progress: Progress
    """The usable part of what earlier attempts have uploaded. The uploads add their chains to it."""
    uploads: dict[int, Chains]
    """By broker, the chains that it extends to the cut."""
    unchanged: Chains
    """Partitions that have a leader and nothing new."""
    carried: Chains
    """Partitions that are lost or have no leader, as the last manifest has them."""
    stale: dict[bytes, int]
    """See `Manifest`."""
    repaired: set[str]
    """The unusable objects that the new manifest no longer names."""
    node_settings: NodeSettings | None = None

    def has_tiered_objects(self, topic_ids: Set[bytes]) -> bool:
        """Return whether the uploaded chains point to tiered objects of these topics. The last manifest pins those of the other chains."""
        return any(chain.may_be_tiered and group[:16] in topic_ids for group, chain in self.progress.chains.items())

    def manifest(self, origin: str, time_ms: int) -> Manifest:
        """The manifest, once all uploads have reached the cut."""
        progress, cut = self.progress, self.cut
        current = self.unchanged | progress.chains
        chains = self.carried | {group: current[group] for group in cut.ends}
        terms = [end.term for end in cut.ends.values()] + [chain.term for chain in self.carried.values()]
        term = max(terms, default=0)
        return Manifest(
            progress.number,
            origin,
            progress.history,
            time_ms,
            term,
            self.metadata,
            chains,
            cut.committed,
            self.stale,
            node_settings=self.node_settings,
        )


def plan_round(
    last: Manifest | None,
    progress: Progress,
    unusable: Set[str],
    cut: ClusterCut,
    metadata: bytes,
    node_settings: NodeSettings | None = None,
    *,
    settles: bool = False,
) -> Plan:
    """`progress` has the number and the history of the next manifest. `unusable`: objects that are missing or damaged.

    `settles`: the leaders get all chains, also those without new entries (`broker.backup.settling`).
    """
    saved = last.chains if last is not None and last.history == progress.history else {}
    # A partition without a leader cannot be uploaded again, so it keeps even a chain with unusable objects.
    leaderless = {group: saved[group] for group in cut.missing if group in saved}
    repaired = set(unusable).difference(*(chain.object_names() for chain in leaderless.values()))
    stale = {group: _saved_ms(last, group) if group in leaderless else 0 for group in cut.missing}
    carried = _usable(_lost_chains(cut.image, last), unusable) | leaderless

    begun = _usable(progress.chains, unusable)
    continued = _usable(saved, unusable) | begun
    uploads: dict[int, Chains] = {}
    unchanged: Chains = {}
    for group, end in cut.ends.items():
        chain = continued.get(group, Chain())
        if _needs_upload(chain, end, settles or group in begun):
            uploads.setdefault(end.broker, {})[group] = chain
        else:
            unchanged[group] = chain

    has_other_settings = last is not None and last.node_settings != node_settings
    publishes = settles or bool(uploads) or bool(repaired) or has_other_settings or not _describes(last, progress.history, metadata, cut, stale)
    return Plan(
        cut, metadata, publishes, Progress(progress.number, progress.history, begun), uploads, unchanged, carried, stale, repaired, node_settings
    )


def _needs_upload(chain: Chain, end: End, anyway: bool) -> bool:
    if not end.last_index:
        return False  # an empty log, or a transaction coordinator, whose state is not saved
    if anyway:
        return True  # even if it reaches the cut: its leader settles it, or must check that nothing has overtaken it
    ends_at_cut = chain.term == end.term and chain.index == end.last_index
    return not ends_at_cut


def _describes(last: Manifest | None, history: str, metadata: bytes, cut: ClusterCut, stale: Mapping[bytes, int]) -> bool:
    """Whether `last` is right in everything except its chains."""
    if last is None:
        return False
    same_history = last.history == history
    same_metadata = last.metadata == metadata
    same_unfinished_commits = last.committed == cut.committed
    same_stale_partitions = last.stale == stale
    return same_history and same_metadata and same_unfinished_commits and same_stale_partitions


def _saved_ms(last: Manifest | None, group: bytes) -> int:
    """The time of the backup that a partition's chain in `last` is from."""
    return last.stale.get(group, last.time_ms) if last is not None else 0


def _lost_chains(image: MetadataImage, last: Manifest | None) -> Chains:
    """The backup may have the only copy of partitions that were lost in a forced recovery. It keeps them until their topics are deleted."""
    if last is None or not image.lost:
        return {}
    groups = (one.group_id for topic in image.topics.values() for one in topic.partitions)
    return {group: last.chains[group] for group in groups if group in image.lost and group in last.chains}


def _usable(chains: Chains, unusable: Set[str]) -> Chains:
    if not unusable:
        return dict(chains)
    return {group: chain for group, chain in chains.items() if unusable.isdisjoint(chain.object_names())}


def may_go_on_without(leaderless_ms: Mapping[bytes, int], patience_ms: int, last: Manifest | None, history: str) -> bool:
    """Whether a cut counts although some partitions have had no leader for the times in `leaderless_ms`."""
    awaited = {group for group, time_ms in leaderless_ms.items() if time_ms < patience_ms}
    if last is None:
        return not awaited
    # A chain of another history cannot be kept, and may be the only copy of its partition.
    drops_a_chain = last.history != history and any(group in last.chains for group in leaderless_ms)
    given_up_before = awaited.issubset(last.stale)
    return given_up_before and not drops_a_chain
