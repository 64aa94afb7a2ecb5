"""Members of consumer groups, for tests of their coordinator."""

from functools import partial

from broker.coordinator.groups.consumer.group import ConsumerGroup
from broker.coordinator.groups.consumer.heartbeat import Heartbeat, heartbeat
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import GROUP_KINDS
from tests.unit.coordinator.support import CONFIG, TOPIC_ID, Answer, Groups

FIRST, SECOND = (TOPIC_ID, 0), (TOPIC_ID, 1)


class Consumers(Groups):
    def __init__(self):
        super().__init__(CONFIG._replace(retention_ms=100_000, retention_check_ms=10_000))
        self.settings["group.consumer.assignment.interval.ms"] = 0
        self.set_topics(t=2)

    def set_topics(self, **sizes):
        topics = {name: TopicImage(name, name.encode().ljust(16, b"t"), (None,) * size) for name, size in sizes.items()}
        self.image = MetadataImage(topics=topics, topics_by_id={one.topic_id: one for one in topics.values()}, feature_level=GROUP_KINDS)

    def send(self, member, epoch=0, group="g", **fields):
        first = {"rebalance_timeout_ms": 20_000, "topics": frozenset("t"), "owned": frozenset()} if epoch == 0 else {}
        answer = Answer()
        self.machine.managed.run(
            ConsumerGroup, group, partial(heartbeat, Heartbeat(member, epoch, **first | fields)), answer, answer.fail, epoch == 0
        )
        self.clock.turn()
        return answer

    def ask(self, member, epoch=0, **fields):
        """The error, or (epoch, assigned partitions)."""
        answer = self.send(member, epoch, **fields)
        return answer.failed or (answer.value.epoch, None if answer.value.assigned is None else set(answer.value.assigned))

    def hand_over(self):
        assert self.ask("a") == (2, {FIRST, SECOND})
        assert self.ask("b") == (3, set())
        assert self.ask("a", 2) == (2, {FIRST})

    @property
    def group(self):
        return self.machine.find("g")
