"""The coordinators of one simulated process, composed as in `broker.node`: the real services and observers of the
partitions of the internal topics, with a simulated clock and simulated calls between nodes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from broker.coordinator.coordination import Coordination
from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC, InternalTopics
from broker.coordinator.transactions.machine import TransactionMachine
from broker.coordinator.transactions.markers import MarkerReceiver, SenderParts
from broker.coordinator.transactions.service import ServiceParts, TransactionService
from broker.coordinator.transactions.wire import METHOD_MARKERS, METHOD_VERIFY, Reply
from broker.metadata.image import MetadataImage
from broker.metadata.leaders import LeaderTable
from broker.partition.partition import Partition
from raft.core.core import Role
from raft.wire import LeaderNews
from wal.entry import GroupId

if TYPE_CHECKING:
    from tests.simulation.node import SimNode

SETTINGS: dict[str, object] = {
    "group.min.session.timeout.ms": 200,
    "group.initial.rebalance.delay.ms": 100,
}
SESSION_SHARES = (0.0, 0.5, 1.0)
"""By seed, the share of calls that try the control session first. The others are unary, as before an upgrade is finalized."""


class Hosted:
    """`services`: the part of the handlers' `Services` that the coordinators' handlers use."""

    def __init__(self, node: SimNode, image: MetadataImage, allocate: Callable[[SimNode, Callable[[int | None], None]], None]) -> None:
        self.node = node
        self.image = image
        self.leaders = LeaderTable(node.id)
        sender = SenderParts(node.clock, self.leaders, lambda: image, self._send, lambda name, done: done(True))
        parts = ServiceParts(node.id, sender, node.wall_time_ms, SETTINGS, lambda done: allocate(node, done))
        self.transactions = TransactionService(parts, MarkerReceiver(node.clock, self._find))
        self.transactions.set_incarnation(node.incarnation)
        self._random = Random(f"{node.cluster.seed}/{node.id}/{node.incarnation}/calls")
        for method in (METHOD_MARKERS, METHOD_VERIFY):
            node.driver.calls.serve(method, partial(self._serve_on_session, method))
        broker: Any = SimpleNamespace(
            node_id=node.id, clock=node.clock, wall_time_ms=node.wall_time_ms, settings=SETTINGS, image=image, partitions=self, leaders=self.leaders
        )
        self._ids = 0
        self.settings = dict(SETTINGS)
        topics = InternalTopics(None, lambda: image, SETTINGS)  # type: ignore[arg-type]
        self.coordination = broker.coordination = Coordination(
            topics, lambda: image, self.settings, node.clock, node.wall_time_ms, self._new_member_id
        )
        self.coordination.add(TRANSACTIONS_TOPIC, self.transactions.observe)
        self.services: Any = SimpleNamespace(broker=broker, topic=lambda key: image.topics.get(key) or image.topics_by_id.get(key))

    def _new_member_id(self) -> str:
        self._ids += 1
        return f"{self.node.id}.{self.node.incarnation}.{self._ids}"

    def _find(self, group: GroupId) -> Partition | None:
        return self.node.partitions.get(group)

    def get(self, topic: str, index: int) -> Partition | None:
        """`broker.partition.api.Partitions.get`."""
        image = self.image.partition(topic, index)
        return self.node.partitions.get(image.group_id) if image is not None else None

    # Coordinators

    def transaction_machine(self, group: GroupId) -> TransactionMachine | None:
        machine: TransactionMachine | None = self._machine(group, TRANSACTIONS_TOPIC)
        return machine

    def groups_machine(self, group: GroupId) -> GroupsMachine | None:
        machine: GroupsMachine | None = self._machine(group, GROUPS_TOPIC)
        return machine

    def _machine(self, group: GroupId, topic: str) -> Any:
        partition = self.node.partitions.get(group)
        observer: Any = partition._observer if partition is not None and partition.topic == topic else None
        return observer.machine if observer is not None else None

    # From node to node

    def _send(self, to: int, method: str, payload: bytes, reply: Reply) -> None:
        node = self.node
        if to == node.id:
            self.transactions.serve(method, to, payload, reply)
            return
        tries_session = self._random.random() < SESSION_SHARES[node.cluster.seed % len(SESSION_SHARES)]
        if tries_session and node.driver.calls.maybe_call(to, method, payload, partial(self._replied_on_session, reply)):
            return

        def serve(target: SimNode, data: bytes, answer: Callable[[bytes], None]) -> None:
            node.cluster.counts[f"call_{method}"] += 1
            target.hosted.transactions.serve(method, node.id, data, answer)

        node.cluster.calls.call(node, to, payload, serve, reply)

    def _serve_on_session(self, method: str, sender: int, payload: bytes, respond: Callable[[bytes], None]) -> None:
        self.node.cluster.counts[f"session_call_{method}"] += 1
        self.transactions.serve(method, sender, payload, respond)

    def _replied_on_session(self, reply: Reply, response: bytes | None) -> None:
        self.node.cluster.counts["session_call_unanswered"] += response is None
        reply(response)

    def on_news(self, sender: int, news: LeaderNews) -> None:
        self.leaders.observe(sender, news)

    def on_leader(self, group: Any) -> None:
        """Like `broker.replicas.table`: store a new leader in our own table, and announce it to our peers if we lead."""
        if group.core.role != Role.LEADER:
            self.leaders.set(group.group_id, group.term, group.leader or -1, None)
            return
        isr = self.node.partitions[group.group_id].isr()
        self.leaders.set(group.group_id, group.term, self.node.id, isr)
        self.node.driver.post.publish(LeaderNews(group.group_id, group.term, self.node.id, isr))
