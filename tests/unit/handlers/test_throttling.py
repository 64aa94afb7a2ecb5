"""Quotas on connections and handlers, in virtual time."""

import random
from ipaddress import IPv4Address, IPv6Address

import pytest

from broker.network import buckets
from broker.network.request import Request
from broker.node.apis import SERVED_APIS
from broker.serving.address_limits import OVERRIDES, PER_IP, parse_overrides
from broker.serving.throttle_time import set_throttle_time
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchResponse
from chronik._kafka.protocol._generated.list_groups import ListGroupsRequest, ListGroupsResponse
from chronik._kafka.protocol._generated.produce import ProduceResponse
from chronik._kafka.security.quotas import CONNECTIONS, FETCH, MUTATIONS, PRODUCE, REQUEST_TIME, Quota, quotas_of
from tests.unit.handlers import fetching, producing
from tests.unit.handlers.fakes import World, batch, decode_answer
from tests.unit.handlers.rights import ask

EACH_USER = (("user", None),)


def limit(world, name, rate, entity=EACH_USER):
    world.broker.add_topic("events")
    world.broker.change_image(quotas={entity: {name: float(rate)}} if rate else {})
    world.services.throttling.update()
    return world.broker.partitions.get("events", 0)


def produce(client, size, acks=1):
    """Send a request of exactly `size` bytes."""

    def frame(value):
        return client.frame(0, 8, producing.request(("events", 0, batch(value)), acks=acks).encode(8), 1)

    client.feed(frame(bytes(size + 4 - len(frame(b"")))))
    return [decode_answer(one, 1, ProduceResponse, 8).throttle_time_ms for one in client.answers()]


def test_precedence_and_who_shares_a_quota():
    ann, users, app, apps = ("user", "ann"), ("user", None), ("client-id", "app"), ("client-id", None)
    order = [(app, ann), (apps, ann), (ann,), (app, users), (apps, users), (users,), (app,), (apps,)]
    owners = [(app, ann), (app, ann), (ann,)] * 2 + [(app,)] * 2
    for first, owner in enumerate(owners):
        quotas = {entity: {PRODUCE: rank} for rank, entity in enumerate(order) if rank >= first}
        quotas[apps,][FETCH] = 9
        assert quotas_of(quotas, "ann", "app") == {PRODUCE: (owner, first), FETCH: ((app,), 9)}
    assert quotas_of({(app, ann): {PRODUCE: 1}}, "bob", "app") == {}


def test_a_producer_gets_its_response_at_once_and_is_not_read_for_the_delay(world):
    log, client = limit(world, PRODUCE, 1000), world.client("ann")
    assert [produce(client, 10_000), produce(client, 2500), produce(client, 500)] == [[0], [2500], []]
    assert client.transport.paused
    assert (world.stats.connections_throttled, world.stats.throttled_ms[PRODUCE]) == (1, 2500)
    assert produce(world.client("ann"), 500) == [3000]
    assert produce(world.client("bob"), 500) == [0]
    world.clock.advance(2499)
    assert len(log.batches) == 4
    world.clock.advance(1)
    assert len(log.batches) == 5


@pytest.mark.parametrize("acks", [0, 1])
def test_producers_that_ignore_the_throttle_time_get_the_rate_together(world, acks):
    log = limit(world, PRODUCE, 1000)
    for client in [world.client("ann"), world.client("ann")] * 100:
        produce(client, 1000, acks)
    before = len(log.batches)
    world.clock.advance(100_000)
    assert (before, len(log.batches) - before) == (12, 100)


def test_a_delay_ends_with_its_quota_or_its_connection(world):
    limit(world, PRODUCE, 1)
    stays, leaves = world.client(), world.client()
    assert produce(stays, 9000) == produce(leaves, 9000) == [buckets.DELAY_MS_MAX]
    leaves.connection.connection_lost(None)
    world.clock.advance(1000)
    assert world.stats.connections_throttled == 1
    limit(world, PRODUCE, None)
    world.clock.advance(1000)
    assert produce(stays, 9000) == [0]
    assert world.dispatcher.meter is None


@pytest.mark.parametrize(("version", "size"), [(4, 5000), (12, 5000), (18, 200_000)])
def test_a_consumer_gets_its_rate_and_throttled_fetches_are_empty(world, version, size):
    log, client = limit(world, FETCH, 10_000), world.client()
    log.batches, log.high_watermark = [batch(bytes(size))] * 10, 10
    start_ms, received = world.clock.now, 0
    for _ in range(200):
        response = client.call(fetching.request(("events", 0, 0)), FetchResponse, version)
        assert bool(response.responses) != bool(response.throttle_time_ms)
        received += sum(len(one[3]) for one in fetching.flat(response))
        world.clock.advance(response.throttle_time_ms)
    assert (received - 100_000) / (world.clock.now - start_ms) == pytest.approx(10, rel=0.03)


def test_request_time_delays_for_at_most_one_window(world):
    limit(world, REQUEST_TIME, 1)
    client = world.client()
    for elapsed_ms, delay_ms in ((0, 0), (90, 0), (15, 500), (5000, 1000)):
        client.connection.used(elapsed_ms * 1_000_000, 0, False)
        world.clock.turn()
        found = client.call(ListGroupsRequest(), ListGroupsResponse, 3).throttle_time_ms
        assert found == pytest.approx(delay_ms, rel=0.05)
        world.clock.advance(found)


def test_fast_produce_requests_count_as_request_time(world):
    limit(world, REQUEST_TIME, 1e-300)
    client = world.client()
    assert produce(client, 200) == [0]
    assert produce(client, 200)[0] == pytest.approx(1000, abs=1)


@pytest.mark.parametrize("join", [True, False])
def test_every_response_gets_its_throttle_time(world, join):
    connection = world.client().connection
    for key, api in SERVED_APIS.items():
        for version in range(api.versions[0], api.versions[1] + 1):
            request, response = Request(connection, world.dispatcher.routes[key], version, 1, b""), api.response()
            request.ended = lambda _: None
            request.reply_parts([response.encode(version)], len(response.encode(version)), join)
            set_throttle_time(request, api.response, 1234)
            assert b"".join(request.parts)[request.head_bytes :] == response.replaced("throttle_time_ms", 1234).encode(version)


@pytest.mark.parametrize("old", [False, True])
@pytest.mark.parametrize(("key", "version", "field", "existing"), [(19, 6, "topics", 0), (37, 3, "results", 1), (20, 5, "responses", 8)])
async def test_topic_changes_are_refused_above_the_quota_and_old_clients_wait(world, key, version, field, existing, old):
    limit(world, MUTATIONS, 1)
    for name in "abc" if existing else "":
        world.broker.add_topic(name, existing)
    topics = [{"name": name, "num_partitions": 8, "replication_factor": 1, "count": 9, "assignments": None if existing else []} for name in "abc"]
    body = {"topics": topics, "topic_names": list("abc")}
    if key != 20:
        assert (await ask(world, key, {**body, "validate_only": True}, version)).throttle_time_ms == 0
    response = await ask(world, key, body, version - old)
    assert [one.error_code for one in getattr(response, field)] == [0, 0, 0 if old else ErrorCode.THROTTLING_QUOTA_EXCEEDED]
    assert response.throttle_time_ms == (14_000 if old else 6000)


async def test_automatic_creation_counts_as_topic_changes(world):
    limit(world, MUTATIONS, 0.15)
    response = await ask(world, 3, {"topics": [{"name": name} for name in "abc"]}, 9)
    assert sorted(one.error_code for one in response.topics) == [0, 0, ErrorCode.LEADER_NOT_AVAILABLE]
    assert (response.throttle_time_ms, len(world.broker.image.topics)) == (0, 3)


def test_state_of_clients_is_bounded_and_expires(world, monkeypatch):
    monkeypatch.setattr(buckets, "OWNERS_MAX", 20)
    monkeypatch.setattr("broker.serving.throttling.CLIENTS_MAX", 10)
    limit(world, PRODUCE, 10_000, (("client-id", None),))
    client, throttling = world.client(), world.services.throttling
    for number in range(50):
        client.feed(client.frame(0, 8, producing.request(("events", 0, batch())).encode(8), client_id=b"%d-" % number * 1000))
    assert (len(throttling._buckets[PRODUCE]), [len(name) for _, name in throttling._clients]) == (20, [256] * 10)
    world.clock.advance(300_000)
    assert (len(throttling._buckets[PRODUCE]), throttling._clients, world.clock.pending_timers) == (0, {}, 0)


def test_a_debt_outlasts_sweeps_but_not_a_change_of_its_quota(world):
    used = buckets.Buckets(world.clock, 10_000)
    used.charge(Quota(EACH_USER, 2), 400)
    world.clock.advance(150_000)
    assert [used.delay_ms(Quota(EACH_USER, rate)) for rate in (2, 1)] == [40_000, 0]


@pytest.mark.parametrize(("most", "overrides", "admitted"), [(2, "", 2), (0, "10.0.0.9:3", 3), (0, "[::1]:3", 0), (0, "host:3", 5), (1, "x", 1)])
def test_open_connections_per_address(most, overrides, admitted):
    world = World({PER_IP: str(most), OVERRIDES: overrides})
    for _ in range(2):
        clients = [world.client() for _ in range(5)]
        assert sum(not client.transport.aborted for client in clients) == admitted
        for client in clients:
            client.connection.connection_lost(None)
    assert not world.listener._by_host


def test_new_connections_wait_and_are_then_refused(world):
    limit(world, CONNECTIONS, 1, (("ip", None),))
    clients = [world.client() for _ in range(13)]
    assert [client.transport.aborted for client in clients] == [False] * 11 + [True] * 2
    assert [produce(client, 200) for client in clients[9:11]] == [[0], []]
    world.clock.advance(1000)
    assert len(clients[10].answers()) == 1
    assert not world.client().transport.aborted


def test_overrides_are_read_among_invalid_items():
    chance = random.Random(1)
    for _ in range(200):
        four, six, count = IPv4Address(chance.getrandbits(32)), IPv6Address(chance.getrandbits(128)), chance.randrange(2**31)
        wrong = "".join(chance.choices(":[]%.1x", k=6)) + chance.choice([":", ":-1", ":²"])
        assert parse_overrides(f" {four} : {count},{wrong},,[{six.exploded}]:0") == ({str(four): count, str(six): 0}, [wrong])
