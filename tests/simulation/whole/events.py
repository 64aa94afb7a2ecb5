"""Events in a cluster of whole nodes: crashes, lost disks, created, deleted and moved topics. The seed chooses them, and each kind is counted."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from broker.metadata.image import MetadataImage, PartitionImage
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from wal.entry import META_GROUP

if TYPE_CHECKING:
    from tests.simulation.whole.cluster import WholeCluster
    from tests.simulation.whole.process import Process


REFUSED_WITHIN_US = 20 * SECOND_US
QUIET_US = 12 * SECOND_US
"""Time without other events before a disk is lost, so that the cluster can replicate everything."""


class Events:
    """Starts one random event after the other until `heal`. One disk is lost at a time, and only when all its records are on other nodes."""

    def __init__(self, cluster: WholeCluster) -> None:
        self.cluster = cluster
        self.random = cluster.random
        self.active = True
        self.replacing = 0  # the node that gets a new disk
        self.quiet_until_us = 0
        kinds: dict[Callable[[], None], int] = {
            self.remake: 2,
            self.remake_and_kill: 5,
            self.move: 2,
            self.move_and_kill: 5,
            self.cancel_moves: 1,
            self.kill: 4,
            self.kill_several: 3,
            self.kill_all: 2,
            self.freeze: 2,
            self.isolate: 2,
            self.cut_one_way: 1,
            self.replace_disk: 3,
            self.remake_while_away: 3,
            self.remake_on_slow_disk: 3,
            self.restart_orderly: 2,
        }
        self.kinds = [kind for kind, weight in kinds.items() for _ in range(weight) if cluster.only_fault in ("", kind.__name__)]

    def start(self) -> None:
        self._later(3 * SECOND_US, 5 * SECOND_US, self._next)

    def _next(self) -> None:
        if not self.active:
            return
        if self.quiet_until_us > self.cluster.scheduler.now_us:
            self._later(200_000, 400_000, self._next)
            return
        kind = self.random.choice(self.kinds)
        name = getattr(kind, "__name__", "")
        self.cluster.counts[f"event_{name}"] += 1
        self.cluster.scheduler.trace(name)
        kind()
        self._later(50_000, 2 * SECOND_US, self._next)

    def _later(self, low_us: int, high_us: int, callback: Callable[[], None]) -> None:
        self.cluster.scheduler.at(self.random.randrange(low_us, high_us), callback)

    def _joined(self) -> list[Process]:
        return [process for process in self.cluster.nodes.values() if process.id not in (self.replacing, self.cluster.late)]

    # Processes

    def _kill(self, process: Process, down_us: int = 3 * SECOND_US) -> None:
        if process.clock.alive:
            process.crash(self.random.choice(("random", "none", "all")))
            self._later(10_000, down_us, process.start)

    def kill(self) -> None:
        self._kill(self.random.choice(self._joined()))

    def kill_several(self) -> None:
        for process in self.random.sample(self._joined(), 2):
            self._kill(process)

    def kill_all(self) -> None:
        for process in self._joined():
            self._kill(process)

    def restart_orderly(self) -> None:
        """SIGTERM: the node transfers its leaderships."""
        process = self.random.choice(self._joined())
        if not process.serving:
            return

        async def stop() -> None:
            await process.node.stop()  # type: ignore[union-attr]
            process.crash("all")
            self._later(10_000, SECOND_US, process.start)

        process.clock.run(lambda: process.begin(stop()))

    def freeze(self) -> None:
        process = self.random.choice(self._joined())
        if process.running:
            process.clock.stopped = True
            self._later(50_000, 5 * SECOND_US, process.clock.resume)

    # Network

    def isolate(self) -> None:
        alone = self.random.choice(list(self.cluster.nodes))
        others = [other for other in self.cluster.nodes if other != alone]
        self._cut([(alone, other) for other in others] + [(other, alone) for other in others])

    def cut_one_way(self) -> None:
        one, other = self.random.sample(list(self.cluster.nodes), 2)
        self._cut([(one, other)])

    def _cut(self, pairs: list[tuple[int, int]]) -> None:
        cuts = self.cluster.network.cuts
        cuts.update(pairs)
        self._later(100_000, 5 * SECOND_US, lambda: cuts.subtract(pairs) if self.active else None)

    # Topics

    def remake(self, then: Callable[[], None] = lambda: None) -> None:
        """Delete a topic, and create one with the same name."""
        if self.cluster.topics:
            name = self.random.choice(sorted(self.cluster.topics))
            topic_id = self.cluster.forget(name)
            partitions = self.random.choice((1, 2))
            self.cluster.administrator.delete(name, topic_id, lambda: self.cluster.administrator.create(name, partitions, then))

    def remake_and_kill(self) -> None:
        """Kill nodes, which then start from checkpoints that may contain the deleted topic."""

        def created() -> None:
            if self.active:
                self._later(1_000, 2 * SECOND_US, self.random.choice((self.kill, self.kill_several, self.kill_all)))

        self.remake(created)

    def remake_while_away(self) -> None:
        """The same while a node is down, which then starts with the old topic."""
        process = self.random.choice(self._joined())
        if process.clock.alive:
            process.crash("random")
            self._later(2 * SECOND_US, 5 * SECOND_US, process.start)
        self.remake()

    def remake_on_slow_disk(self) -> None:
        """Kill a node while it writes that a replica was deleted."""
        process = self.random.choice(self._joined())
        if process.disk is not None and process.serving:
            process.disk.slow_us = self.random.randrange(500_000, 3 * SECOND_US)
            self._later(500_000, 4 * SECOND_US, lambda: self._kill(process))
        self.remake()

    def move(self) -> None:
        nodes = [process.id for process in self._joined()]
        if self.cluster.topics and len(nodes) >= 3:
            name = self.random.choice(sorted(self.cluster.topics))
            self.cluster.administrator.move(name, self.cluster.partition_count(name), self.random.sample(nodes, 3))

    def move_and_kill(self) -> None:
        """Move a partition, then kill its former nodes. They start from checkpoints that may still contain it."""
        if not self.cluster.topics:
            return
        name = self.random.choice(sorted(self.cluster.topics))
        topic_id = self.cluster.topics[name][0].topic_id
        before = {node for partition in self._partitions(topic_id) for node in partition.replicas}
        self.move()
        left = 40

        def look() -> None:
            nonlocal left
            left -= 1
            found = self._partitions(topic_id)
            gone = before - {node for partition in found for node in (*partition.replicas, *partition.leaving)}
            if self.active and found and gone and not any(group[:16] == topic_id for group, _ in self._newest().removals):
                self.cluster.counts["moved_and_killed"] += 1
                for node in sorted(gone):
                    self._kill(self.cluster.nodes[node])
            elif self.active and left:
                self._later(200_000, 300_000, look)

        look()

    def _newest(self) -> MetadataImage:
        return max((process.image for process in self.cluster.nodes.values()), key=lambda image: image.version)

    def _partitions(self, topic_id: bytes) -> Sequence[PartitionImage]:
        topic = self._newest().topics_by_id.get(topic_id)
        return topic.partitions if topic is not None else ()

    def cancel_moves(self) -> None:
        if self.cluster.topics:
            name = self.random.choice(sorted(self.cluster.topics))
            self.cluster.administrator.move(name, self.cluster.partition_count(name), None)

    # Disks

    def replace_disk(self) -> None:
        """Replace a disk as documented: wait for replication, stop the node, remove the broker, start the node with an empty directory."""
        if not self.replacing:
            self.quiet_until_us = self.cluster.scheduler.now_us + QUIET_US
            self._replace_when_settled()

    def _meta_can_lose_a_voter(self) -> bool:
        """Not for a moment after an earlier replacement: the new node is still a learner."""
        return all(len(process.groups[META_GROUP].core.membership.voters) >= 3 for process in self._joined() if process.up)

    def _replace_when_settled(self) -> None:
        if self.cluster.why_not_settled() or not self._meta_can_lose_a_voter():
            if self.active and self.cluster.scheduler.now_us < self.quiet_until_us:
                self._later(200_000, 300_000, self._replace_when_settled)
            return
        self.quiet_until_us = 0
        process = self.random.choice([one for one in self._joined() if self.cluster.victim in (0, one.id)] or self._joined())  # never two copies
        self.replacing = process.id
        self.cluster.counts["disk_replaced"] += 1
        frozen = process.running and self.random.random() < 0.4  # still running: it has to notice the removal
        if frozen:
            self.cluster.counts["removed_while_frozen"] += 1
            process.clock.stopped = True
        else:
            process.crash("random")

        def removed() -> None:
            process.retired = True
            if frozen:
                process.clock.resume()
            self._when_ended(process, REFUSED_WITHIN_US)

        self.cluster.administrator.unregister(process.id, removed)

    def _when_ended(self, process: Process, left_us: int) -> None:
        """Wait until the process of the removed broker has ended by itself, then give it an empty disk."""
        if process.clock.alive:
            if left_us <= 0:
                raise Broken(f"RemovedBrokerRuns: node {process.id} was removed {REFUSED_WITHIN_US // SECOND_US} s ago and goes on")
            self.cluster.scheduler.at(100_000, lambda: self._when_ended(process, left_us - 100_000))
            return
        process.replace_disk()
        self.cluster.on_disk_lost(process)
        process.start()
        self.replacing = 0

    def heal(self) -> None:
        self.active = False
        self.cluster.network.cuts.clear()
        for process in self.cluster.nodes.values():
            if process.clock.stopped and process.id != self.replacing:
                process.clock.resume()
            if process.disk is not None:
                process.disk.slow_us = 0
            if process.id != self.replacing:
                process.start()
