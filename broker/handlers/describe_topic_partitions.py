"""DescribeTopicPartitions (key 75), version 0: return topics and their partitions in pages (KIP-966).

Without topics all are returned, sorted by name. A page has at most `response_partition_limit` partitions (limited by
max.request.partition.size.limit) of TOPICS_MAX topics, and a cursor to the first partition of the next page. The list of eligible leader replicas is
always empty. Like Metadata, it waits briefly for leaders that are about to be known.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from functools import partial

from broker.io.steps import Steps
from broker.metadata.image import PartitionImage, TopicImage
from broker.metadata.topic_names import is_topic_name
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.leaders_wait import wait_for_news, without_news
from broker.serving.offline import isr_without_leader, offline_brokers
from broker.serving.permissions import allowed_operations, in_handler
from broker.serving.routes import Reply, Waiting, replying
from broker.serving.services import ZERO_ID, Services
from broker.serving.turns import wait_if_full
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
    TopicRequest,
)
from chronik._kafka.security.acls import Operation, Resource

TOPICS_MAX = 2_000
"""Topics in one response."""


def handle(services: Services, request: Request, body: DescribeTopicPartitionsRequest, reply: Reply) -> Waiting:
    cursor = body.cursor
    if cursor is not None and cursor.partition_index < 0:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"DescribeTopicPartitionsRequest cursor partition must be valid: {cursor.partition_index}")
    build = partial(_build, services, request, body)
    topics = partial(_topics_of_page, services, body)
    silent = without_news(services.broker, topics())
    if not silent:
        reply(build)
        return None

    async def wait_and_reply() -> None:
        await wait_for_news(services.broker, silent, topics)
        await wait_if_full(request)
        reply(build)

    return wait_and_reply()


def _names_from_cursor(services: Services, body: DescribeTopicPartitionsRequest) -> list[str]:
    names = sorted({topic.name for topic in body.topics} or services.broker.image.topics)
    return names if body.cursor is None else names[bisect_left(names, body.cursor.topic_name) :]


def _partition_limit(services: Services, body: DescribeTopicPartitionsRequest) -> int:
    return max(1, min(body.response_partition_limit, int_setting(services.broker.settings, "max.request.partition.size.limit")))


def _topics_of_page(services: Services, body: DescribeTopicPartitionsRequest) -> Iterator[TopicImage]:
    """Yield the topics that fill the page of a client that may see all."""
    room = _partition_limit(services, body) + (0 if body.cursor is None else body.cursor.partition_index)
    for name in _names_from_cursor(services, body):
        topic = services.topic(name)
        if topic is not None and not topic.restoring:
            yield topic
            room -= len(topic.partitions)
        if room <= 0:
            return


def _build(services: Services, request: Request, body: DescribeTopicPartitionsRequest) -> Steps[DescribeTopicPartitionsResponse]:
    cursor = body.cursor
    rights = services.authorizer.rights(request.connection)
    limit = _partition_limit(services, body)
    response = DescribeTopicPartitionsResponse(next_cursor=None)
    online = services.broker.image.brokers.keys() - offline_brokers(services.broker)
    for name in _names_from_cursor(services, body):
        yield 1
        topic = services.topic(name)
        if not body.topics and (
            topic is None or topic.restoring or (rights is not None and not rights.may(Operation.DESCRIBE, Resource.TOPIC, name))
        ):
            continue
        if limit == 0 or len(response.topics) == TOPICS_MAX:
            response.next_cursor = Cursor(topic_name=name, partition_index=0)
            break
        if rights is not None and not rights.may(Operation.DESCRIBE, Resource.TOPIC, name):
            code = services.authorizer.refuse(rights, Operation.DESCRIBE, Resource.TOPIC, name).code
            response.topics.append(DescribeTopicPartitionsResponseTopic(error_code=code, name=name, topic_id=ZERO_ID))
            continue
        if topic is None:
            code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if is_topic_name(name) else ErrorCode.INVALID_TOPIC_EXCEPTION
            response.topics.append(DescribeTopicPartitionsResponseTopic(error_code=code, name=name, topic_id=ZERO_ID))
            continue
        if topic.restoring:
            response.topics.append(DescribeTopicPartitionsResponseTopic(error_code=ErrorCode.LEADER_NOT_AVAILABLE, name=name, topic_id=ZERO_ID))
            continue
        first = cursor.partition_index if cursor is not None and name == cursor.topic_name else 0
        page = topic.partitions[first : first + limit]
        response.topics.append(_describe(services, online, topic, page, allowed_operations(rights, Resource.TOPIC, name)))
        limit -= len(page)
        if first + len(page) < len(topic.partitions):
            response.next_cursor = Cursor(topic_name=name, partition_index=first + len(page))
            break
    return response


def first_page(body: DescribeTopicPartitionsRequest) -> DescribeTopicPartitionsRequest:
    """Leave out the topics that are not on this page. Clients name all topics again for each page."""
    if not body.topics:
        return body
    start = body.cursor.topic_name if body.cursor is not None else ""
    names = sorted({topic.name for topic in body.topics if topic.name >= start}) or [body.topics[0].name]  # none would mean all topics
    topics = [TopicRequest(name=name) for name in names[: TOPICS_MAX + 1]]
    return DescribeTopicPartitionsRequest(topics=topics, response_partition_limit=body.response_partition_limit, cursor=body.cursor)


def _describe(
    services: Services, online: set[int], topic: TopicImage, page: tuple[PartitionImage, ...], operations: int
) -> DescribeTopicPartitionsResponseTopic:
    broker = services.broker
    partitions = []
    for partition in page:
        leader_id, leader_epoch = broker.leaders.leader_of(partition.group_id)
        known = leader_id in online
        replicas = list(partition.shown_replicas)
        isr = tuple(broker.leaders.isr_of(partition.group_id)) or partition.shown_replicas
        partitions.append(
            DescribeTopicPartitionsResponsePartition(
                error_code=ErrorCode.NONE if known else ErrorCode.LEADER_NOT_AVAILABLE,
                partition_index=partition.partition,
                leader_id=leader_id if known else -1,
                leader_epoch=leader_epoch,
                replica_nodes=replicas,
                isr_nodes=list(isr if known else isr_without_leader(isr, online)),
                eligible_leader_replicas=[],
                last_known_elr=[],
                offline_replicas=[node_id for node_id in replicas if node_id not in online],
            )
        )
    return DescribeTopicPartitionsResponseTopic(
        name=topic.name, topic_id=topic.topic_id, is_internal=topic.internal, partitions=partitions, topic_authorized_operations=operations
    )


def on_error(body: DescribeTopicPartitionsRequest, code: int, message: str) -> DescribeTopicPartitionsResponse:
    topics = [DescribeTopicPartitionsResponseTopic(error_code=code, name=topic.name, topic_id=ZERO_ID) for topic in body.topics]
    return DescribeTopicPartitionsResponse(topics=topics, next_cursor=None)


API = Api(
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    versions=(0, 0),
    rights=in_handler("DESCRIBE on each topic; others are hidden"),
    handler=replying(handle),
    on_error=on_error,
    first_page=first_page,
)
