"""The parts of one node that serve share groups."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.runtime.coordinators import Coordinators
from broker.io.tasks import Tasks
from broker.metadata.operations.controller import Controller
from broker.partition.partition import Partition
from broker.shares.administration import ShareAdministration
from broker.shares.calls import Peers
from broker.shares.context import ShareContext
from broker.shares.dead_letters import DeadLetters
from broker.shares.freshness import Freshness
from broker.shares.keeping import Keeper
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
        freshness = Freshness(controller, tasks)
        self.keeper = Keeper(context, freshness, tasks)
        self.table = QueueTable(context, partitions, DeadLetters(context, partitions, controller, peers, tasks, freshness).add)
        self.sessions = Sessions(context, self.table)
        self.starter = Starter(context, coordinators, peers, tasks, freshness)
        self.positions = Positions(self.table, find, peers)
        self.administration = ShareAdministration(coordinators, self.positions, context.image, freshness)
