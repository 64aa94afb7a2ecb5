"""The parts of one node that serve share groups."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.runtime.coordinators import Coordinators
from broker.io.tasks import Tasks
from broker.metadata.image import TopicImage
from broker.metadata.operations.controller import Controller
from broker.partition.partition import Partition
from broker.shares.administration import ShareAdministration
from broker.shares.calls import Peers, coordinator_of
from broker.shares.context import ShareContext
from broker.shares.dead_letters import DeadLetters
from broker.shares.freshness import Freshness
from broker.shares.job_requests import JobRequests
from broker.shares.keeping import Keeper
from broker.shares.letter_requests import LetterRequests
from broker.shares.permits import Permits
from broker.shares.positions import Positions
from broker.shares.sessions import Sessions
from broker.shares.starting import Starter
from broker.shares.table import QueueTable
from wal.entry import GroupId


class ShareService:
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
        """`partitions`: the replicas that clients may use. `find`: see `Positions`."""
        self.context = context
        self.tasks = tasks
        self._coordinators = coordinators
        self._peers = peers
        freshness = Freshness(controller, tasks)
        dead_letters = DeadLetters(context, partitions, controller, peers, tasks, freshness)
        self.table = QueueTable(context, partitions, dead_letters.add, Permits(context, coordinators, peers, tasks).ask)
        self.letters = LetterRequests(context, self.table, coordinators, peers)
        self.keeper = Keeper(context, freshness, coordinators, peers, tasks, self.letters.awaits_book)
        self.sessions = Sessions(context, self.table)
        self.starter = Starter(context, coordinators, peers, tasks, freshness)
        self.positions = Positions(self.table, find, peers)
        self.jobs = JobRequests(context, self.table, coordinators, peers)
        self.administration = ShareAdministration(coordinators, self.positions, context.image, freshness)

    def reports(self, group: str, first_topic: TopicImage) -> bool:
        """Whether this node reports the lag of a group that does not exist yet. A cluster without any group has no coordinators."""
        if self._coordinators.partition_of(group) is None:
            return self._peers.leader_of(first_topic.partitions[0].group_id) == self._peers.node_id
        return coordinator_of(group, self._coordinators, self.context.image(), self._peers) == self._peers.node_id
