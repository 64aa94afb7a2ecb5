"""Follows the source's metadata: creates copies of its topics, adds partitions, and takes settings and ACLs."""

from __future__ import annotations

from typing import NamedTuple

from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.mirrors import LOCAL_SETTINGS, Mirror, selects
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS
from broker.metadata.operations.mirrors import FollowAcls, FollowTopics, check_copied_acls, moved_acls, stored_acls
from broker.metadata.operations.topics import NewTopic
from broker.metadata.planning.default_replicas import configured_factor, factor_of_copy
from broker.mirror.connection import SourceError, check_code
from broker.mirror.context import MirrorContext
from broker.mirror.copy import is_another_topic
from broker.mirror.settings import settings_of_copy
from broker.mirror.source import TOPICS_PER_REQUEST, Settings, Source, Topics
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic

BROKERS_TOPICS = (
    "__(consumer_offsets|transaction_state|share_group_state|cluster_metadata|remote_log_metadata|meta)"
    "|__(amazon_msk|redpanda|strimzi|CruiseControl|KafkaCruiseControl).*"
)


class TopicPlan(NamedTuple):
    """What the copy of a topic should be. `differences`: how it behaves differently from the source."""

    name: str
    source_id: bytes
    partitions: int
    replicas: int
    settings: dict[str, str]
    differences: list[str]
    has_default_factor: bool = False

    def definition(self, topic_id: bytes) -> NewTopic:
        factor = -1 if self.has_default_factor else self.replicas
        return NewTopic(self.name, self.partitions, factor, configs={**self.settings}, topic_id=topic_id)

    def is_met_by(self, topic: TopicImage | None) -> bool:
        if topic is None or len(topic.partitions) < self.partitions:
            return False
        return self.settings == {key: value for key, value in topic.configs.items() if key not in LOCAL_SETTINGS}


class Plan(NamedTuple):
    """`refused`: why a selected topic cannot be copied, by its name."""

    topics: list[TopicPlan]
    refused: dict[str, str]


def _is_wanted(mirror: Mirror, image: MetadataImage, name: str) -> bool:
    """A copy is followed even if the pattern has changed since. Topics about the source's brokers need a pattern."""
    topic = image.topics.get(name)
    if topic is not None and topic.origin is not None and topic.origin.mirror == mirror.name:
        return not (topic.origin.promoting or topic.origin.closed)
    return selects(mirror.topics, name) if mirror.topics else not selects(BROKERS_TOPICS, name)


def wanted_topics(mirror: Mirror, image: MetadataImage, topics: Topics) -> list[str]:
    """The topics of the source that should have a copy here."""
    return sorted(name for name in topics.keys() - mirror.promoted if not topics[name].is_internal and _is_wanted(mirror, image, name))


async def make_plan(context: MirrorContext, mirror: Mirror, source: Source, topics: Topics) -> Plan:
    """`topics`: all of the source. Raises SourceError."""
    names = wanted_topics(mirror, context.image(), topics)
    plan = Plan([], {})
    for start in range(0, len(names), TOPICS_PER_REQUEST):
        for result in await source.settings(names[start : start + TOPICS_PER_REQUEST]):
            name = result.resource_name
            try:
                check_code(result.error_code, "its settings")
                plan.topics.append(_plan_topic(context, mirror, topics[name], result.configs))
            except SourceError as error:
                plan.refused[name] = str(error)
    return plan


def _plan_topic(context: MirrorContext, mirror: Mirror, topic: MetadataResponseTopic, described: Settings) -> TopicPlan:
    image, name, source_id = context.image(), topic.name or "", bytes(topic.topic_id)
    if not topic.partitions:
        raise SourceError("the source lists no partitions for it")
    source_replicas = min(len(one.replica_nodes) for one in topic.partitions)  # one that is being moved has more
    replicas, has_default_factor = factor_of_copy(image, configured_factor(context.settings), source_replicas)
    if mirror.replicas:
        replicas, has_default_factor = mirror.replicas, False
    if (local := image.topics.get(name)) is not None:
        if local.origin is None or local.origin.mirror != mirror.name:
            raise SourceError("this cluster has another topic of that name; delete it, or leave it out with --topics")
        if is_another_topic(source_id, local.origin.source_id):
            raise SourceError("it was created again in the source; delete it here to copy the new one")
        source_id, replicas = local.origin.source_id, len(local.partitions[0].replicas)
    settings, differences = settings_of_copy(described, context.settings, replicas)
    if replicas < source_replicas:
        differences.append(f"the replication factor is {replicas} instead of {source_replicas}")
    if replicas % 2 == 0:
        needed = replicas // 2 + 1
        differences.append(f"{needed} of its {replicas} replicas must be running, because Raft needs a majority; use --replicas {replicas + 1}")
    return TopicPlan(name, source_id, len(topic.partitions), replicas, settings, differences, has_default_factor)


async def follow_topics(context: MirrorContext, mirror: Mirror, plan: Plan) -> dict[str, str]:
    """Carry out the plan. Returns why topics are not copied, by name. Raises KafkaError."""
    refused = dict(plan.refused)
    changes = [(one.definition(context.new_id()), one.source_id) for one in plan.topics if not one.is_met_by(context.image().topics.get(one.name))]
    for start in range(0, len(changes), TOPICS_PER_REQUEST):
        result = await context.controller.submit(FollowTopics(mirror.name, tuple(changes[start : start + TOPICS_PER_REQUEST])), INTERNAL_TIMEOUT_MS)
        refused.update((item.name, item.message or "") for item in result.items if item.error)
    return refused


async def follow_acls(context: MirrorContext, mirror: Mirror, source: Source) -> None:
    """Raises SourceError or KafkaError."""
    if not mirror.acls:
        return
    wanted = await source.acls()
    stored = stored_acls(context.image(), wanted)
    moved = moved_acls(mirror, wanted)
    check_copied_acls(context.image(), (acl for acl in wanted if acl not in stored and acl not in moved))
    if not stored >= set(wanted) - moved >= set(mirror.copied_acls) - moved:
        await context.controller.submit(FollowAcls(mirror.name, wanted), INTERNAL_TIMEOUT_MS)


def refusals(refused: dict[str, str]) -> list[str]:
    return [f"topic {name} is not copied: {reason}" for name, reason in refused.items()]
