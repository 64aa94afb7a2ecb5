"""Builds and connects the parts of one node that serve share groups."""

from __future__ import annotations

from collections.abc import Mapping

from broker.metadata.image import TopicImage
from broker.partition.partition import Partition
from broker.partition.shares import Progress
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import ShareContext
from broker.shares.base.topics import is_index
from broker.shares.dead_letters.index import DeadLetterIndex
from broker.shares.dead_letters.requests import LetterRequests
from broker.shares.dead_letters.writer import DeadLetterWriter
from broker.shares.delivery.queue import Owner, Queue
from broker.shares.delivery.replacements import Replacements
from broker.shares.delivery.sessions import Sessions
from broker.shares.delivery.starter import QueueStarter
from broker.shares.delivery.table import QueueTable
from broker.shares.operators.administration import ShareAdministration
from broker.shares.operators.expiry import GroupExpiry
from broker.shares.operators.job_requests import JobRequests
from broker.shares.operators.positions import FindPartition, Positions
from broker.shares.operators.remains import GroupRemains
from broker.shares.rates.requests import TokenRequests
from broker.shares.reports.schedules import ScheduleStates
from broker.shares.retention.holds import RetentionHolds
from wal.entry import GroupId


class ShareService:
    """Gives handlers, health and retention their way to the queues of this node."""

    def __init__(self, context: ShareContext, cluster: Cluster, partitions: Mapping[GroupId, Partition], find: FindPartition) -> None:
        """Clients may use the replicas in `partitions`."""
        self.context = context
        self.cluster = cluster
        self._tokens = TokenRequests(context, cluster)
        self.table = QueueTable(context, partitions, DeadLetterWriter(context, cluster, partitions).add, self._new_queue)
        self._replacements = Replacements(context, cluster, self.table)
        self.letters = LetterRequests(context, cluster, self.table, find)
        self.holds = RetentionHolds(context, cluster, self.letters.awaits_index)
        self.sessions = Sessions(context, self.table)
        self.starter = QueueStarter(context, cluster)
        self.positions = Positions(self.table, find, cluster.peers, context.image)
        self.jobs = JobRequests(context, cluster, self.table)
        self.schedules = ScheduleStates(context, cluster.peers, self.table)
        remains = GroupRemains(cluster, context.image, self.letters.discard_all)
        self.administration = ShareAdministration(cluster, self.positions, context.image, remains)
        self.expiry = GroupExpiry(context, cluster, self.table, self.positions, self.administration, self.letters.count)

    def _new_queue(self, group: str, stored: Progress, owner: Owner) -> Queue:
        kind = DeadLetterIndex if is_index(group) else Queue
        return kind(group, stored, owner, self._tokens.ask, self._replacements.holds_back)

    def reports(self, group: str, first_topic: TopicImage) -> bool:
        """Return whether this node reports the lag of a group that does not exist yet. A cluster without any group has no coordinators."""
        peers = self.cluster.peers
        if self.cluster.coordinators.partition_of(group) is None:
            return peers.leader_of(first_topic.partitions[0].group_id) == peers.node_id
        return self.cluster.coordinator_of(group, self.context.image()) == peers.node_id
