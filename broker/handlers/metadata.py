"""Metadata (key 3), versions 0-13: return brokers, topics and the leaders of partitions; create missing topics if allowed.

v0 an empty list means all topics · v1 null means all, rack, controller, internal · v2 cluster id · v4 the client allows automatic creation ·
v5 offline replicas · v7 leader epoch · v8 authorized operations · v9 flexible · v10 topic ids · v11 no cluster operations · v12 null names, by id ·
v13 top-level error. `broker.metadata.advertised` chooses the hosts of the brokers.
"""

from __future__ import annotations

from collections.abc import Collection, Coroutine, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from broker.io import audit
from broker.io.steps import ELEMENTS_PER_STEP, Steps, advance
from broker.metadata.image import TopicImage
from broker.metadata.topic_names import is_topic_name
from broker.network.request import Request
from broker.security.acls import Rights
from broker.serving.api import Api, Split
from broker.serving.auditing import write_request
from broker.serving.isolation import close_if_cut_off
from broker.serving.leaders_wait import NEWS_WAIT_MS_MAX, wait_for_leaders, wait_for_news, without_news
from broker.serving.long_responses import respond_if_short
from broker.serving.offline import controller_for_clients, gone_for_client, isr_without_leader, offline_brokers
from broker.serving.permissions import allowed_operations, cluster_operations, in_handler
from broker.serving.services import ZERO_ID, Services
from broker.serving.turns import wait_if_full
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker
from chronik._kafka.protocol.metadata import NO_OPERATIONS, TopicsWriter
from chronik._kafka.security.acls import Operation, Resource
from raft.core.cluster_id import shown_id
from wal.entry import META_TOPIC, GroupId

AUTO_CREATE_TIMEOUT_MS = 5_000
AUTO_CREATE_TOPICS_MAX = 100
CACHE_ENTRIES_MAX = 256
CACHE_REQUEST_BYTES_MAX = 4096
CACHE_BYTES_MAX = 16 * 1024 * 1024

CacheKey = tuple[int, str, int, Rights | None, frozenset[int], bytes]


class _Refused(NamedTuple):
    """A requested topic that is not described."""

    error: ErrorCode
    name: str | None
    topic_id: bytes


class _Shared:
    """The response that equal requests wait for."""

    answer = b""


class MetadataHandler:
    """Caches encoded responses.

    Invariant: all responses in `_cache` are valid for `_state` (versions of image and leader table, controller). The key is everything else that a
    response depends on: API version, the address that the client has connected to, its rights, the unreachable brokers, and the request.
    """

    __slots__ = ("_cache", "_cache_bytes", "_next", "_services", "_state")

    def __init__(self, services: Services) -> None:
        self._services = services
        self._state: tuple[int, int, int] = (-1, -1, -1)
        self._cache: dict[CacheKey, bytes] = {}
        self._cache_bytes = 0
        self._next: WeakValueDictionary[CacheKey, _Shared] = WeakValueDictionary()

    def handle(self, request: Request) -> Coroutine[Any, Any, None] | None:
        close_if_cut_off(self._services.broker, request)
        connection = request.connection
        rights = self._services.authorizer.rights(connection)
        unreachable = gone_for_client(self._services.broker, request)
        key = (request.api_version, connection.local_host, connection.local_port, rights, unreachable, bytes(request.buffer[request.position :]))
        answer = self._cached(key)
        if answer is not None:
            request.reply(answer)
            return None
        body, _ = MetadataRequest.decode(request.buffer, request.position, request.api_version)
        for asked in body.topics or ():
            if asked.name == "" and asked.topic_id != ZERO_ID:  # the Java client asks by id like this
                asked.name = None
        missing = self._to_create(request, body)
        errors = {} if rights is None else self._denied(rights, body, missing)
        missing = [name for name in missing if name not in errors]
        if missing:
            return self._create_and_answer(request, body, missing, errors)
        silent = without_news(self._services.broker, self._chosen(request.api_version, body))
        answer = None if silent else advance(self._respond(request, body, rights, errors))
        if answer is None:
            return self._wait_and_answer(request, body, silent, key)
        self._remember(request, key, answer)
        request.reply(answer)
        return None

    async def _wait_and_answer(self, request: Request, body: MetadataRequest, silent: Sequence[GroupId], key: CacheKey) -> None:
        """Wait for the leaders of `silent`, and for other long responses. Equal requests share a response that began after they arrived."""
        responses, rights = self._services.long_responses, key[3]

        def steps() -> Steps[bytes]:
            return self._respond(request, body, rights, {} if rights is None else self._denied(rights, body, self._to_create(request, body)))

        await wait_for_news(self._services.broker, silent, partial(self._chosen, request.api_version, body))
        if silent:
            await wait_if_full(request)
            if respond_if_short(request, steps()):
                return
        shared = self._next.setdefault(key, _Shared())
        async with responses.alone(request):
            shared.answer = shared.answer or self._cached(key) or b""
            if self._next.get(key) is shared:
                del self._next[key]
            if not shared.answer:
                state = self._state
                shared.answer = await responses.encode(request, steps())
                if shared.answer and not silent and state == self._state:
                    self._remember(request, key, shared.answer)
        request.reply(shared.answer)

    def _cached(self, key: CacheKey) -> bytes | None:
        broker = self._services.broker
        state = (broker.image.version, broker.leaders.version, controller_for_clients(broker))
        if state != self._state:
            self._state = state
            self._clear()
        return self._cache.get(key)

    def _remember(self, request: Request, key: CacheKey, answer: bytes) -> None:
        if len(key[-1]) <= CACHE_REQUEST_BYTES_MAX and not request.continues:
            if len(self._cache) >= CACHE_ENTRIES_MAX or self._cache_bytes + len(answer) > CACHE_BYTES_MAX:
                self._clear()
            self._cache[key] = answer
            self._cache_bytes += len(answer)

    def _clear(self) -> None:
        self._cache.clear()
        self._cache_bytes = 0

    def _to_create(self, request: Request, body: MetadataRequest) -> list[str]:
        """Valid names of requested topics that do not exist and may be created."""
        if (
            not body.topics
            or request.continues
            or (request.api_version >= 4 and not body.allow_auto_topic_creation)
            or not self._services.broker.settings.get("auto.create.topics.enable")
        ):
            return []
        topics = self._services.broker.image.topics
        names = {asked.name for asked in body.topics if asked.name is not None and asked.name not in topics}
        return sorted(name for name in names if is_topic_name(name))[:AUTO_CREATE_TOPICS_MAX]

    def _denied(self, rights: Rights, body: MetadataRequest, missing: Collection[str]) -> dict[str, ErrorCode]:
        """Errors of the named topics that the client may not see, and of those in `missing` that it may not create."""
        found = {}
        authorizer, creates = self._services.authorizer, rights.may(Operation.CREATE, Resource.CLUSTER)
        for name in {asked.name for asked in body.topics or () if asked.name is not None}:
            if not rights.may(Operation.DESCRIBE, Resource.TOPIC, name):
                found[name] = authorizer.refuse(rights, Operation.DESCRIBE, Resource.TOPIC, name).code
            elif not creates and name in missing and not rights.may(Operation.CREATE, Resource.TOPIC, name):
                found[name] = authorizer.refuse(rights, Operation.CREATE, Resource.TOPIC, name).code
        return found

    def _chosen(self, version: int, body: MetadataRequest) -> Iterable[TopicImage]:
        """The topics in the response."""
        if _asks_for_all(version, body):
            return (topic for topic in self._services.broker.image.topics.values() if topic.name != META_TOPIC and not topic.is_hidden)
        asked = (self._services.topic(one.topic_id if one.name is None else one.name) for one in _distinct(body.topics or ()))
        return (topic for topic in asked if topic is not None)

    async def _create_and_answer(self, request: Request, body: MetadataRequest, names: list[str], denied: dict[str, ErrorCode]) -> None:
        """Create topics. Those without leaders yet are returned with an error, as in Kafka, so that clients retry."""
        broker = self._services.broker
        errors: dict[str, ErrorCode]
        try:
            definition = broker.coordination.internal_topics.definition  # internal topics have their own settings
            topics = [definition(name) for name in names]
            results = await self._services.throttling.change_topics(
                request,
                topics,
                lambda topic: topic.partition_count(int_setting(broker.settings, "num.partitions")),
                lambda allowed: broker.controller.create_topics(allowed, AUTO_CREATE_TIMEOUT_MS, False),
                refuses=True,
            )
            errors = {name: result.error for name, result in zip(names, results, strict=True)}
        except KafkaError as error:
            errors = dict.fromkeys(names, error.code)
        if made := [name for name, error in errors.items() if error == ErrorCode.NONE]:
            write_request(request, audit.OK, created_topics=made)
        created = [topic for name in names if (topic := broker.image.topics.get(name)) is not None]
        await wait_for_leaders(broker, created, NEWS_WAIT_MS_MAX)
        await wait_if_full(request)
        led = {topic.name for topic in created if all(broker.leaders.leader_of(partition.group_id)[0] >= 0 for partition in topic.partitions)}
        # Temporary errors all become LEADER_NOT_AVAILABLE, which every client retries.
        lasting = (ErrorCode.INVALID_TOPIC_EXCEPTION, ErrorCode.INVALID_REPLICATION_FACTOR, ErrorCode.INVALID_PARTITIONS, ErrorCode.POLICY_VIOLATION)
        shown = {name: error if error in lasting else ErrorCode.LEADER_NOT_AVAILABLE for name, error in errors.items() if name not in led}
        build = partial(self._respond, request, body, self._services.authorizer.rights(request.connection), shown | denied)
        if not respond_if_short(request, build()):
            await self._services.long_responses.send_long(request, build)

    def _respond(self, request: Request, body: MetadataRequest, rights: Rights | None, errors: dict[str, ErrorCode]) -> Steps[bytes]:
        services = self._services
        version = request.api_version
        topics = TopicsWriter(version)
        offline = offline_brokers(services.broker, gone_for_client(services.broker, request))
        listed = {node: broker for node, broker in services.brokers(request).items() if node not in offline}
        online = frozenset(listed)
        found: Iterable[TopicImage | _Refused]
        if _asks_for_all(version, body):
            found = self._chosen(version, body)
        else:
            found = (self._asked(asked, version, errors, rights) for asked in _distinct(body.topics or ()))
        for topic in found:
            yield 1
            if isinstance(topic, _Refused):
                topics.begin_topic(topic.error, topic.name, topic.topic_id, False, 0)
                topics.end_topic()
            elif _may_see(rights, topic):
                yield from self._describe(online, topic, topics)
                wanted = body.include_topic_authorized_operations
                topics.end_topic(allowed_operations(rights, Resource.TOPIC, topic.name) if wanted else NO_OPERATIONS)
        image, brokers = services.broker.image, []
        for broker in listed.values():
            host, port = services.address(broker, request)
            brokers.append(MetadataResponseBroker(node_id=broker.node_id, host=host, port=port, rack=broker.rack))
        candidates = controller_for_clients(services.broker), services.broker.node_id
        response = MetadataResponse(
            brokers=brokers,
            cluster_id=shown_id(image.cluster_id) or None,
            controller_id=next((node for node in candidates if node in listed), -1),
        )
        if body.include_cluster_authorized_operations:
            response.cluster_authorized_operations = cluster_operations(rights)
        return topics.response(response)

    def _asked(self, asked: MetadataRequestTopic, version: int, errors: dict[str, ErrorCode], rights: Rights | None) -> TopicImage | _Refused:
        if asked.name is None:
            if version < 12:  # the request has ids since version 10, but a response without a name is possible only since version 12
                return _Refused(ErrorCode.INVALID_REQUEST, "", asked.topic_id)
            topic = self._services.topic(asked.topic_id)
            if topic is None:
                return _Refused(ErrorCode.UNKNOWN_TOPIC_ID, None, asked.topic_id)
        else:
            topic = None if asked.name in errors else self._services.topic(asked.name)
            if topic is None:
                code = errors.get(asked.name, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
                return _Refused(code if is_topic_name(asked.name) else ErrorCode.INVALID_TOPIC_EXCEPTION, asked.name, ZERO_ID)
        if rights is None or _may_see(rights, topic):
            return _Refused(ErrorCode.LEADER_NOT_AVAILABLE, topic.name, topic.topic_id) if topic.is_hidden else topic
        code = self._services.authorizer.refuse(rights, Operation.DESCRIBE, Resource.TOPIC, topic.name).code
        return _Refused(code, asked.name, asked.topic_id if asked.name is None else ZERO_ID)

    def _describe(self, online: frozenset[int], topic: TopicImage, topics: TopicsWriter) -> Steps[None]:
        """Begin the topic, and write its partitions."""
        leaders = self._services.broker.leaders
        topics.begin_topic(ErrorCode.NONE, topic.name, topic.topic_id, topic.internal, len(topic.partitions))
        for start in range(0, len(topic.partitions), ELEMENTS_PER_STEP):
            some = topic.partitions[start : start + ELEMENTS_PER_STEP]
            yield len(some)
            for partition in some:
                leader, epoch = leaders.leader_of(partition.group_id)
                replicas = partition.shown_replicas
                offline = () if online.issuperset(replicas) else tuple(node for node in replicas if node not in online)
                isr = tuple(leaders.isr_of(partition.group_id)) or replicas
                nodes = replicas, isr if leader in online else isr_without_leader(isr, online), offline
                if leader in online and not topic.restoring:
                    topics.partition(0, partition.partition, leader, epoch, nodes)
                else:
                    topics.partition(ErrorCode.LEADER_NOT_AVAILABLE, partition.partition, -1, epoch, nodes)


def _may_see(rights: Rights | None, topic: TopicImage) -> bool:
    return rights is None or rights.may(Operation.DESCRIBE, Resource.TOPIC, topic.name)


def _asks_for_all(version: int, body: MetadataRequest) -> bool:
    return body.topics is None or (version == 0 and not body.topics)


def _distinct(asked: Sequence[MetadataRequestTopic]) -> list[MetadataRequestTopic]:
    """Remove duplicate topics, because most clients store the response in a map."""
    seen: dict[tuple[str | None, bytes], MetadataRequestTopic] = {}
    for one in asked:
        seen.setdefault((one.name, ZERO_ID if one.name is not None else one.topic_id), one)
    return list(seen.values())


API = Api(
    MetadataRequest,
    MetadataResponse,
    versions=(0, 13),
    rights=in_handler("DESCRIBE on each topic, others are hidden; to create one, CREATE on it or on the cluster"),
    handler=lambda services, api: MetadataHandler(services).handle,
    splits=[Split(("topics",), ("topics",))],
)
