"""Builds and connects the parts of one node that serve share groups."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.runtime.coordinators import Coordinators
from broker.io.tasks import Tasks
from broker.metadata.image import TopicImage
from broker.metadata.operations.controller import Controller
from broker.partition.partition import Partition
from broker.partition.shares import Progress
from broker.shares.base.context import ShareContext
from broker.shares.base.metadata_sync import MetadataSync
from broker.shares.base.peers import Peers, coordinator_of
from broker.shares.base.topics import is_index
from broker.shares.dead_letters.index import DeadLetterIndex
from broker.shares.dead_letters.requests import LetterRequests
from broker.shares.dead_letters.writer import DeadLetterWriter
from broker.shares.delivery.queue import Owner, Queue
from broker.shares.delivery.sessions import Sessions
from broker.shares.delivery.starter import QueueStarter
from broker.shares.delivery.table import QueueTable
from broker.shares.operators.administration import ShareAdministration
from broker.shares.operators.job_requests import JobRequests
from broker.shares.operators.positions import Positions
from broker.shares.rates.requests import TokenRequests
from broker.shares.retention.holds import RetentionHolds
from wal.entry import GroupId


class ShareService:
    """Gives handlers, health and retention their way to the queues of this node."""

    def __init__(
        self,
        context: ShareContext,
        partitions: Mapping[GroupId, Partition],
        find: Callable[[GroupId], Partition | None],
        coordinators: Coordinators[GroupsMachine],
        controller: Controller,
        peers: Peers,
        tasks: Tasks,
    ) -> None:
        """Clients may use the replicas in `partitions`. `find` also returns those of deleted topics that can be restored."""
        self.context = context
        self.tasks = tasks
        self._coordinators = coordinators
        self._peers = peers
        sync = MetadataSync(controller, tasks)
        dead_letters = DeadLetterWriter(context, partitions, controller, peers, tasks, sync)
        self._tokens = TokenRequests(context, coordinators, peers, tasks)
        self.table = QueueTable(context, partitions, dead_letters.add, self._new_queue)
        self.letters = LetterRequests(context, self.table, coordinators, peers)
        self.holds = RetentionHolds(context, sync, coordinators, peers, tasks, self.letters.awaits_index)
        self.sessions = Sessions(context, self.table)
        self.starter = QueueStarter(context, coordinators, peers, tasks, sync)
        self.positions = Positions(self.table, find, peers)
        self.jobs = JobRequests(context, self.table, coordinators, peers)
        self.administration = ShareAdministration(coordinators, self.positions, context.image, sync)

    def _new_queue(self, group: str, stored: Progress, owner: Owner) -> Queue:
        kind = DeadLetterIndex if is_index(group) else Queue
        return kind(group, stored, owner, self._tokens.ask)

    def reports(self, group: str, first_topic: TopicImage) -> bool:
        """Return whether this node reports the lag of a group that does not exist yet. A cluster without any group has no coordinators."""
        if self._coordinators.partition_of(group) is None:
            return self._peers.leader_of(first_topic.partitions[0].group_id) == self._peers.node_id
        return coordinator_of(group, self._coordinators, self.context.image(), self._peers) == self._peers.node_id
