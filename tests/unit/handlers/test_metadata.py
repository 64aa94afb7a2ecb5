"""Metadata (key 3)."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from broker.metadata.image import BrokerImage
from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.operations import NewTopic
from broker.serving.leaders_wait import NEWS_WAIT_MS_MAX
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from tests.unit.handlers.fakes import World, decode_answer

ID = b"events".ljust(16, b"\0")


@pytest.fixture
def world() -> World:
    world = World()
    world.broker.add_topic("events", 3, elsewhere=[2])
    world.broker.add_topic("other")
    return world


def ask(*names: str | None, **fields: object) -> MetadataRequest:
    return MetadataRequest(topics=[MetadataRequestTopic(name=name) for name in names], **fields)


@pytest.mark.parametrize("version", [10, 11])
def test_topic_ids_are_refused_before_version_12(world: World, version: int) -> None:
    asked = MetadataRequest(topics=[MetadataRequestTopic(name=None, topic_id=ID), MetadataRequestTopic(name=None, topic_id=bytes(15) + b"x")])
    response = world.client().call(asked, MetadataResponse, version)
    assert [(topic.name, topic.error_code) for topic in response.topics] == [("", ErrorCode.INVALID_REQUEST)] * 2


@pytest.mark.parametrize("version", range(14))
def test_returns_all_topics_with_leaders_and_brokers(world: World, version: int) -> None:
    request = MetadataRequest(topics=[] if version == 0 else None)
    response = world.client().call(request, MetadataResponse, version)
    assert [topic.name for topic in response.topics] == ["events", "other"]
    leaders = [one.leader_id for one in response.topics[0].partitions]
    assert leaders == [1, 1, 2]
    assert response.topics[0].partitions[0].leader_epoch == (3 if version >= 7 else -1)
    assert response.topics[0].partitions[0].replica_nodes == [1, 2]
    # Node 1 advertises no address, so the client gets the one that it used.
    assert [(one.node_id, one.host, one.port) for one in response.brokers] == [(1, "10.0.0.1", 9092), (2, "two.example", 9092)]
    if version >= 1:
        assert response.controller_id == 1
    if version >= 2:
        assert response.cluster_id == "test-cluster"
    if version >= 10:
        assert response.topics[0].topic_id == ID


@pytest.mark.parametrize(("controller", "named"), [(2, 2), (-1, 1), (7, 1)])
def test_the_broker_names_itself_while_it_knows_no_controller(world: World, controller: int, named: int) -> None:
    """After -1, an admin request of librdkafka timed out although the election had long ended."""
    world.broker.controller.controller_id = controller
    assert world.client().call(MetadataRequest(topics=[]), MetadataResponse, 9).controller_id == named


@pytest.mark.parametrize(
    ("controller", "alive", "names", "closed"),
    [(-1, {1}, ["events"], True), (-1, {1}, [], False), (-1, {1, 2}, ["events"], False), (2, {1}, ["events"], False)],
)
def test_a_broker_that_is_cut_off_sends_clients_away(world: World, controller: int, alive: set[int], names: list[str], closed: bool) -> None:
    """librdkafka kept asking it for leaders until the network was healed."""
    broker, client = world.broker, world.client()
    broker.change_image(brokers={**broker.image.brokers, 3: BrokerImage(3, "three.example", 9092, "n3:9093")})
    broker.controller.controller_id, broker.administration.running = controller, frozenset(alive)
    assert len(client.call(ask(*names), MetadataResponse, 9).topics) == len(names)
    assert client.transport.closing == closed


@pytest.mark.parametrize(("replica", "closed"), [(1, False), (2, True)])
@pytest.mark.parametrize("asked", [MetadataRequestTopic(name="events"), MetadataRequestTopic(name=None, topic_id=ID)])
def test_a_broker_that_is_cut_off_keeps_the_clients_that_it_can_serve(world: World, asked: MetadataRequestTopic, replica: int, closed: bool) -> None:
    """Requests that followed Metadata on the connection were dropped, although the partition needs no other broker."""
    broker, client = world.broker, world.client()
    events = broker.image.topics["events"]
    events = replace(events, partitions=(replace(events.partitions[0], replicas=(replica,)), *events.partitions[1:]))
    brokers = {**broker.image.brokers, 3: BrokerImage(3, "three.example", 9092, "n3:9093")}
    broker.change_image(brokers=brokers, topics={"events": events}, topics_by_id={ID: events})
    broker.controller.controller_id, broker.administration.running = -1, frozenset({1})
    client.call(MetadataRequest(topics=[asked]), MetadataResponse, 12)
    assert client.transport.closing == closed


def test_an_empty_list_returns_no_topics(world: World) -> None:
    assert world.client().call(MetadataRequest(topics=[]), MetadataResponse, 1).topics == []


@pytest.mark.parametrize("name", [None, ""])
def test_topics_are_found_by_id(world: World, name: str | None) -> None:
    asked = MetadataRequest(topics=[MetadataRequestTopic(name=name, topic_id=ID), MetadataRequestTopic(name=name, topic_id=bytes(15) + b"x")])
    found, unknown = world.client().call(asked, MetadataResponse, 12).topics
    assert (found.error_code, found.name) == (0, "events")
    assert (unknown.error_code, unknown.name) == (ErrorCode.UNKNOWN_TOPIC_ID, None)


def test_each_topic_has_its_own_error(world: World) -> None:
    asked = ask("events", "nope", "bad name", "", "__meta", "nope", allow_auto_topic_creation=False)
    topics = world.client().call(asked, MetadataResponse, 9).topics
    assert [(topic.name, topic.error_code) for topic in topics] == [
        ("events", 0),
        ("nope", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ("bad name", ErrorCode.INVALID_TOPIC_EXCEPTION),
        ("", ErrorCode.INVALID_TOPIC_EXCEPTION),
        ("__meta", ErrorCode.INVALID_TOPIC_EXCEPTION),
    ]
    assert world.broker.controller.calls == []


def test_partitions_without_leader_are_not_available(world: World) -> None:
    world.broker.leaders.known.clear()
    world.broker.leaders.version += 1
    topic = world.client().call(ask("events"), MetadataResponse, 9).topics[0]
    assert topic.error_code == 0
    assert {(one.error_code, one.leader_id) for one in topic.partitions} == {(ErrorCode.LEADER_NOT_AVAILABLE, -1)}


@pytest.mark.parametrize(("last_isr", "shown"), [((1, 2), [1]), ((2,), [2])])
def test_a_partition_without_a_leader_has_no_stopped_node_in_its_isr_but_the_last(world: World, last_isr: tuple[int, ...], shown: list[int]) -> None:
    world.broker.leaders.known.clear()
    world.broker.leaders.version += 1
    world.broker.leaders.isr_of = lambda group: last_isr
    world.broker.settings["broker.session.timeout.ms"] = 0
    world.broker.administration.running = frozenset({1})
    assert world.client().call(ask("events"), MetadataResponse, 9).topics[0].partitions[0].isr_nodes == shown


@pytest.mark.parametrize("version", [0, 3, 4, 12])
async def test_an_unknown_topic_is_created(world: World, version: int) -> None:
    response = await world.client().acall(ask("fresh"), MetadataResponse, version)
    assert world.broker.controller.calls[0][1] == [NewTopic("fresh")]
    assert [(topic.name, topic.error_code) for topic in response.topics] == [("fresh", 0)]


async def test_a_new_topic_without_leaders_returns_a_retriable_error(world: World) -> None:
    world.broker.leaders.leader_of = lambda group: (-1, -1)  # type: ignore[method-assign]
    client = world.client()
    correlation = client.send(3, 9, ask("fresh").encode(9))
    answers: list[bytes] = []
    for _ in range(NEWS_WAIT_MS_MAX // 10 + 5):
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        answers += client.answers()
        world.clock.advance(10)
    (topic,) = decode_answer(answers[0], correlation, MetadataResponse, 9).topics
    assert (topic.name, topic.error_code, topic.partitions) == ("fresh", ErrorCode.LEADER_NOT_AVAILABLE, [])


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (KafkaError(ErrorCode.REQUEST_TIMED_OUT), ErrorCode.LEADER_NOT_AVAILABLE),
        (KafkaError(ErrorCode.INVALID_REPLICATION_FACTOR), ErrorCode.INVALID_REPLICATION_FACTOR),
    ],
)
async def test_an_error_of_the_creation_is_returned(world: World, error: KafkaError, code: ErrorCode) -> None:
    world.broker.controller.error = error
    response = await world.client().acall(ask("fresh", "events"), MetadataResponse, 9)
    assert [topic.error_code for topic in response.topics] == [code, 0]


def test_auto_create_topics_enable_false_creates_nothing() -> None:
    world = World({"auto.create.topics.enable": "false"})
    assert world.client().call(ask("fresh"), MetadataResponse, 9).topics[0].error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize("names", [("new",), None])
@pytest.mark.parametrize("heard_after_ms", [50, 1_000])
async def test_waits_briefly_for_leaders_that_are_not_known_yet(world: World, names: tuple[str, ...] | None, heard_after_ms: int) -> None:
    broker = world.broker
    group = broker.add_topic("new").partitions[0].group_id
    broker.leaders.known.pop(group, None)
    broker.leaders.silent.add(group)
    client = world.client()
    request = MetadataRequest(topics=None) if names is None else ask(*names)
    correlation = client.send(3, 9, request.encode(9))
    answers: list[bytes] = []
    waited = 0
    while not answers:
        assert waited <= NEWS_WAIT_MS_MAX + 10
        if waited == heard_after_ms:
            broker.leaders.silent.clear()
            broker.leaders.known[group] = (2, 1)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        answers = client.answers()
        if not answers:
            broker.clock.advance(10)
            waited += 10
    assert waited >= min(heard_after_ms, NEWS_WAIT_MS_MAX)
    topics = decode_answer(answers[0], correlation, MetadataResponse, 9).topics
    found = next(one for one in topics if one.name == "new").partitions[0]
    assert (found.leader_id, found.error_code) == ((2, 0) if heard_after_ms < NEWS_WAIT_MS_MAX else (-1, ErrorCode.LEADER_NOT_AVAILABLE))


async def leaders_after(world, changes):
    """Ask for the leaders of `events` while `changes` happen, by their time in ms. Returns the leaders, and the time of the response."""
    client = world.client()
    correlation = client.send(3, 9, ask("events").encode(9))
    for waited in range(0, 2 * NEWS_WAIT_MS_MAX, 10):
        for change in changes.get(waited, ()):
            world.broker.leaders.set(*change)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        if answers := client.answers():
            (topic,) = decode_answer(answers[0], correlation, MetadataResponse, 9).topics
            return [partition.leader_id for partition in topic.partitions], waited
        world.clock.advance(10)
    raise AssertionError("no response")


@pytest.fixture
def handing_over(world):
    """The groups of `events`, led by node 1. The first has begun to change its leader."""
    world.broker.leaders = LeaderTable(1)
    groups = [partition.group_id for partition in world.broker.image.topics["events"].partitions]
    for group in groups:
        world.broker.leaders.set(group, 1, 1, (1, 2))
    world.broker.leaders.set(groups[0], 2, -1)
    return groups


async def test_a_handover_is_not_shown_as_a_missing_leader(world, handing_over):
    first, second, _ = handing_over
    leaders, _ = await leaders_after(world, {20: [(first, 2, 2), (second, 2, -1)], 60: [(second, 2, 2)]})
    assert leaders == [2, 2, 1]


async def test_a_handover_that_does_not_end_is_waited_for_only_once(world, handing_over):
    leaders, waited = await leaders_after(world, {})
    assert leaders == [-1, 1, 1] and NEWS_WAIT_MS_MAX <= waited <= NEWS_WAIT_MS_MAX + 20
    assert await leaders_after(world, {}) == ([-1, 1, 1], 0)


def test_cached_responses_are_dropped_when_image_or_leaders_change(world: World) -> None:
    client = world.client()

    def leader() -> int:
        return int(client.call(ask("events"), MetadataResponse, 9).topics[0].partitions[0].leader_id)

    group = world.broker.image.topics["events"].partitions[0].group_id
    assert leader() == 1
    world.broker.leaders.known[group] = (2, 4)
    assert leader() == 1  # the table reported no change, so the response comes from the cache
    world.broker.leaders.version += 1
    assert leader() == 2
    world.broker.change_image(topics={}, topics_by_id={})
    asked = ask("events", allow_auto_topic_creation=False)
    assert client.call(asked, MetadataResponse, 9).topics[0].error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_authorized_operations_are_returned_on_request(world: World) -> None:
    client = world.client()
    assert client.call(ask("events"), MetadataResponse, 8).topics[0].topic_authorized_operations == -(2**31)
    asked = ask("events", include_topic_authorized_operations=True, include_cluster_authorized_operations=True)
    response = client.call(asked, MetadataResponse, 8)
    assert (response.topics[0].topic_authorized_operations, response.cluster_authorized_operations) == (3576, 8096)


async def test_a_request_for_the_offsets_topic_creates_it_with_its_settings() -> None:
    world = World()
    request = MetadataRequest(topics=[MetadataRequestTopic(name="__consumer_offsets")], allow_auto_topic_creation=True)
    await world.client().acall(request, MetadataResponse, 9)
    _, (topic,), _, _ = world.broker.controller.calls[0]
    assert topic.configs["cleanup.policy"] == "compact"


async def test_many_requests_that_waited_for_leaders_are_answered_in_several_turns(world: World) -> None:
    leaders = world.broker.leaders
    group = world.broker.add_topic("new").partitions[0].group_id
    leaders.known.pop(group, None)
    leaders.silent.add(group)
    clients = [world.client() for _ in range(200)]
    for client in clients:
        client.send(3, 9, ask("new").encode(9))
        await asyncio.sleep(0)
        world.clock.turn()
    world.clock.jump(NEWS_WAIT_MS_MAX)
    world.clock.turn()
    await asyncio.sleep(0)
    world.clock.one_turn()
    assert 0 < sum(bool(client.transport.written) for client in clients) < len(clients) // 2
    for _ in range(2 * len(clients)):
        world.clock.advance(1)
        await asyncio.sleep(0)
    assert all(len(client.answers()) == 1 for client in clients)


@pytest.mark.parametrize(("selector", "others"), [("", [1, 2]), ("RackAwareReplicaSelector", [1])])
def test_a_dead_broker_is_hidden_only_from_clients_that_would_stay_with_it(world, selector, others):
    world.broker.settings = {**world.broker.settings, "replica.selector.class": selector}
    world.broker.leaders.led_by = {}.get
    world.broker.administration.running = frozenset({1})
    for software, listed in (("kafka-python", others), ("librdkafka", [1, 2]), ("confluent-kafka-python", [1, 2]), ("apache-kafka-java", [1])):
        client = world.client()
        client.connection.software = software, "2.16.0"
        assert [one.node_id for one in client.call(ask("other"), MetadataResponse, 13).brokers] == listed


@pytest.mark.parametrize("software", ["kafka-python", "librdkafka"])
def test_a_dead_broker_is_left_out_after_its_session_timeout_unless_this_one_is_cut_off(world, software):
    world.broker.settings = {**world.broker.settings, "broker.session.timeout.ms": 5_000}
    world.broker.leaders.led_by = {}.get
    world.broker.administration.running = frozenset({1})
    client = world.client()
    client.connection.software = software, "2.16.0"
    for silence_ms, controller, listed in ((4_999, 1, [1, 2]), (5_000, 1, [1]), (5_000, -1, [1, 2])):
        world.broker.administration.silence_ms, world.broker.controller.controller_id = silence_ms, controller
        assert [one.node_id for one in client.call(ask("other"), MetadataResponse, 13).brokers] == listed


def test_a_controller_that_does_not_respond_is_not_named(world):
    world.broker.controller.controller_id = 2
    client = world.client()
    for running, named in (({1, 2}, 2), ({1}, 1)):
        world.broker.administration.running = frozenset(running)
        assert client.call(ask("other"), MetadataResponse, 13).controller_id == named
