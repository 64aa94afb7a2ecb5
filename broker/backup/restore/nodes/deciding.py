"""The creator's two decisions: the plan before the first download, and the founding after the last."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace

from broker.backup.archive import Archive, BackupError, Damaged, Manifest
from broker.backup.restore.cluster.adapting import adapt
from broker.backup.restore.cluster.filling import Outcome, share_bytes
from broker.backup.restore.cluster.metadata import first_term, image_of, new_image
from broker.backup.restore.cluster.placing import Seat
from broker.backup.restore.nodes.failures import Cause, Refusal
from broker.backup.restore.nodes.machine import BEGIN_AGAIN
from broker.backup.restore.nodes.messages import Founding, Plan, Status, Wanted
from broker.backup.restore.nodes.report import describe, heading
from broker.config import WORKER_STRIDE, NodeConfig
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.builder import image_records
from broker.metadata.planning.reconciler import meta_voters_wanted
from broker.metadata.records import PrefixClaimed, encode_records
from chronik._values.size import size_text
from raft.core.replica_id import replica_of

NO_BACKUP = "there is no backup; use the remote.url of a cluster that had remote.backup_interval"


@dataclass(frozen=True, slots=True)
class Request:
    """The flags of a restore. `at_ms`: `wanted.at` as a time. `allows_partial`: see `Losses`."""

    wanted: Wanted
    at_ms: int | None = None
    takes_over: bool = False
    allows_partial: bool = False


def choose(archive: Archive, at_ms: int | None, allows_partial: bool) -> tuple[Manifest, list[str]]:
    """The newest backup, or the newest at or before a time. Also returns why newer manifests were passed over. Blocks."""
    if at_ms is not None:
        try:
            return archive.at(at_ms), []
        except Damaged:
            if not allows_partial:
                raise
    skipped: list[str] = []
    for found in archive.newest_first():
        if not isinstance(found, Manifest):
            if not allows_partial:
                raise found
            skipped.append(str(found).partition(";")[0])
        elif at_ms is None or found.time_ms <= at_ms:
            return found, skipped
        else:
            skipped.clear()  # they are even newer
    if skipped:
        raise BackupError(f"no manifest can be used: {skipped[0]}")
    raise BackupError(NO_BACKUP)


@dataclass(frozen=True, slots=True)
class Planner:
    """`statuses`: of the nodes that restore. `joiners`: the other seeds."""

    config: NodeConfig
    request: Request
    statuses: Mapping[int, Status]
    joiners: Collection[int]
    cluster_id: str
    token: str

    def plan(self, archive: Archive) -> tuple[Plan, Manifest]:
        """Blocks. Raises BackupError if these nodes cannot take the backup, and Refusal if their configuration would make it unsafe."""
        wanted = self.request.wanted
        manifest, skipped = choose(archive, self.request.at_ms, self.request.allows_partial)
        newest = manifest if self.request.at_ms is None else choose(archive, None, allows_partial=True)[0]
        restoring = [Seat(broker.node_id, broker.rack) for status in self.statuses.values() for broker in status.brokers]
        seats = sorted([*restoring, *(Seat(node, restores=False) for node in self.joiners)])
        now_ms = time.time_ns() // 1_000_000
        image = new_image(manifest, newest, wanted.url, self.cluster_id, seats, now_ms)
        try:
            adapted = adapt(image, manifest, self.config, len(seats), now_ms, self.request.takes_over)
        except BackupError as error:
            raise Refusal(Cause.USAGE, f"nothing is restored, because {error}") from error
        for node, status in self.statuses.items():
            needed_bytes = sum(share_bytes(image, manifest, broker.node_id) for broker in status.brokers)
            if needed_bytes > status.free_bytes:
                text = f"the share of node {node} has {size_text(needed_bytes)}, but its disk has room for {size_text(status.free_bytes)}"
                raise BackupError(f"{text}; give it a larger disk, or start more seed nodes with --restore-from")
        plan = Plan(
            cluster_id=self.cluster_id,
            token=self.token,
            wanted=wanted,
            number=manifest.number,
            time_ms=manifest.time_ms,
            term=first_term(manifest, newest, now_ms),
            metadata=encode_records(list(image_records(adapted.image))),
            brokers=tuple(sorted(seat.broker for seat in restoring)),
            skipped=tuple(skipped),
            differences=tuple(adapted.lines),
        )
        return plan, manifest


def agreed(outcomes: Iterable[Outcome]) -> dict[bytes, Outcome]:
    """One outcome for each partition. Raises BackupError if two replicas differ."""
    found: dict[bytes, Outcome] = {}
    for one in outcomes:
        first = found.setdefault(one.group, one)
        if not first.has_the_log_of(one):
            cause = next(iter(first.causes + one.causes), f"partition {one.group.hex()}")
            raise BackupError(f"the bucket has changed during the restore, so the replicas of a partition differ ({cause}); {BEGIN_AGAIN}")
    return found


def founding(plan: Plan, manifest: Manifest, statuses: Collection[Status], claim: PrefixClaimed | None) -> Founding:
    """`statuses`: of all nodes, each with its records and groups. Raises BackupError unless every first voter has its replica."""
    outcomes = [one for status in statuses for filled in (status.records, status.groups) if filled for one in filled.outcomes]
    brokers = {broker.node_id: broker for status in statuses for broker in status.brokers}
    image = replace(image_of(plan.metadata), brokers=brokers)
    topics = sorted(image.topics.values(), key=lambda topic: topic.name == GROUPS_TOPIC)  # causes come before their effects on groups
    partitions = [one for topic in topics for one in topic.partitions]
    replicas = sum(len(one.first_voters) for one in partitions)
    if len(outcomes) != replicas:
        raise BackupError(f"the nodes have restored {len(outcomes)} of {replicas} replicas; {BEGIN_AGAIN}")
    by_group = agreed(outcomes)
    faults = [line for one in partitions for line in by_group[one.group_id].lines]
    urls = {url for one in outcomes for url in one.urls}
    report = heading(plan.wanted, plan.cluster_id, plan.number) + describe(manifest, urls, claim is not None, faults, plan.skipped, plan.differences)
    nodes = sorted(broker for broker in brokers if broker < WORKER_STRIDE)  # only seeds find each other without the metadata
    voters = nodes[: meta_voters_wanted(len(nodes))]
    return Founding(
        encode_records([*image_records(image), *([claim] if claim else [])]),
        tuple(map(replica_of, voters)),
        tuple(replica_of(broker) for broker in brokers if broker not in voters),
        tuple(broker.directory_id for broker in brokers.values()),
        report,
    )
