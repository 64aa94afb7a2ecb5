"""Fetch sessions, with an id (KIP-227) and without: what a request reads, and how long a session lives."""

from functools import partial
from itertools import count

import pytest

from broker.serving.fetch_sessions import EVICTION_MS, IDLE_MS, LINGER_MS, PARTITION_BYTES, FetchSessions
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchResponse
from tests.unit.handlers.fakes import decode_answer
from tests.unit.handlers.fetching import flat, put, request

WIDTH = 100
ALL = [("wide", index, 0) for index in range(WIDTH)]


@pytest.fixture
def wide(world):
    world.broker.add_topic("wide", WIDTH)
    return [world.broker.partitions.get("wide", index) for index in range(WIDTH)]


def counted_bytes(world):
    return world.services.budget.account("open fetches").used_bytes


def opened(client, *parts):
    return client.call(request(*parts, session_epoch=0), FetchResponse, 12).session_id


def with_records(response):
    return [index for _, index, _, records in flat(response) if records]


def test_a_session_reads_only_what_has_changed(world, wide):
    client = world.client()
    session = opened(client, *ALL)
    put(wide[7], b"a")
    assert with_records(client.call(request(session_id=session, session_epoch=1), FetchResponse, 12)) == [7]
    assert [one.index for one in wide if one.reads > 1] == [7]


@pytest.mark.parametrize("version", [4, 11, 12, 16])
def test_a_full_request_reads_only_what_has_changed_and_names_all_in_its_order(world, wide, version):
    client = world.client()
    first = client.call(request(*ALL), FetchResponse, version)
    put(wide[7], b"a")
    second = client.call(request(*reversed(ALL)), FetchResponse, version)
    assert [one.index for one in wide if one.reads > 1] == with_records(second) == [7]
    assert second.responses[0].partitions[:92] == first.responses[0].partitions[:7:-1]


def test_a_partition_that_a_full_request_leaves_out_is_forgotten(world, wide):
    client = world.client()
    client.call(request(*ALL), FetchResponse, 12)
    sent = client.send(1, 12, request(*ALL[:50], max_wait_ms=500).encode(12))
    put(wide[70], b"a")
    assert not client.answers() and not wide[80].waiters and counted_bytes(world) == 50 * PARTITION_BYTES
    put(wide[20], b"a")
    assert with_records(decode_answer(*client.answers(), sent, FetchResponse, 12)) == [20]


def test_a_lease_that_may_have_ended_makes_the_next_request_read_all(world, wide):
    client = world.client()
    client.call(request(*ALL), FetchResponse, 12)
    wide[3].leads = False
    world.broker.partitions.lost_leases += 1
    assert [index for _, index, error, _ in flat(client.call(request(*ALL), FetchResponse, 12)) if error] == [3]


def test_a_busy_partition_starves_no_other_of_a_client_that_keeps_its_order(world, wide):
    client = world.client()
    put(wide[0], b"a", b"b", b"c")
    put(wide[99], b"a")
    assert [with_records(client.call(request(*ALL, max_bytes=1), FetchResponse, 12)) for _ in range(3)] == [[0], [99], [0]]


@pytest.mark.parametrize("epoch", [-1, 0])
def test_a_session_ends_with_its_connection(world, wide, epoch):
    client = world.client()
    client.call(request(*ALL, session_epoch=epoch), FetchResponse, 12)
    assert counted_bytes(world) == WIDTH * PARTITION_BYTES
    client.connection.connection_lost(None)
    world.clock.advance(2 * LINGER_MS + 20)
    assert not counted_bytes(world) and not any(one.waiters for one in wide) and not len(world.services.wheel)


def test_a_client_may_go_on_with_its_session_on_a_new_connection_and_after_a_pause(world, wide):
    first, second = world.client(), world.client()
    session = opened(first, *ALL)
    first.connection.connection_lost(None)
    assert second.call(request(session_id=session, session_epoch=1), FetchResponse, 12).session_id == session
    world.clock.advance(10 * LINGER_MS)
    assert second.call(request(session_id=session, session_epoch=2), FetchResponse, 12).session_id == session


@pytest.mark.parametrize(("epoch", "error"), [(2, ErrorCode.INVALID_FETCH_SESSION_EPOCH), (-1, ErrorCode.FETCH_SESSION_ID_NOT_FOUND)])
def test_a_request_that_another_of_its_session_overtakes_is_refused(world, wide, epoch, error):
    first, second = world.client(), world.client()
    session = opened(first, *ALL)
    sent = first.send(1, 12, request(session_id=session, session_epoch=1, max_wait_ms=500).encode(12))
    assert second.call(request(*ALL, session_id=session, session_epoch=epoch), FetchResponse, 12).error_code == 0
    assert decode_answer(*first.answers(), sent, FetchResponse, 12).error_code == error


def test_when_all_slots_are_taken_only_a_session_that_was_long_unused_makes_way(world):
    world.services.sessions = FetchSessions(world.clock.now_ms, partial(next, count(1)), 2, world.services.budget, world.services.wheel)
    clients = [world.client(), world.client()]
    first, second = (opened(client, ("events", 0, 0)) for client in clients)
    assert not opened(world.client(), ("events", 0, 0))
    world.clock.jump(EVICTION_MS)
    assert clients[0].call(request(session_id=first, session_epoch=1), FetchResponse, 12).session_id == first
    assert opened(world.client(), ("events", 0, 0))
    assert clients[1].call(request(session_id=second, session_epoch=1), FetchResponse, 12).error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_sessions_stay_within_their_part_of_the_memory_budget(world, wide):
    world.services.budget.limit_bytes = 16 * 150 * PARTITION_BYTES
    client, other = world.client(), world.client()
    assert opened(world.client(), *ALL)
    assert not opened(other, *ALL)
    put(wide[7], b"a")
    assert with_records(other.call(request(*ALL), FetchResponse, 12)) == [7]
    small = opened(client, *ALL[:50])
    grown = client.call(request(*ALL[50:], session_id=small, session_epoch=1), FetchResponse, 12)
    assert grown.error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND and counted_bytes(world) == WIDTH * PARTITION_BYTES


def test_the_epoch_wraps_to_1(world):
    client = world.client()
    session = opened(client, ("events", 0, 0))
    world.services.sessions.kept()[0].epoch = 2**31 - 1
    assert [client.call(request(session_id=session, session_epoch=epoch), FetchResponse, 12).error_code for epoch in (2**31 - 1, 1)] == [0, 0]


@pytest.mark.parametrize("epoch", [-1, 0])
def test_abandoned_sessions_of_an_open_connection_do_not_keep_others_from_waiting(world, wide, epoch):
    world.services.budget.limit_bytes = 16 * 3 * WIDTH * PARTITION_BYTES
    careless, client = world.client(), world.client()
    assert all(opened(careless, *[("unknown", index, 0) for index in range(WIDTH)]) for _ in range(3))
    world.clock.advance(IDLE_MS)
    sent = client.send(1, 12, request(*ALL, session_epoch=epoch, max_wait_ms=5000).encode(12))
    put(wide[7], b"a")
    assert [with_records(decode_answer(answer, sent, FetchResponse, 12)) for answer in client.answers()] == [[7]]
    assert counted_bytes(world) == 3 * WIDTH * PARTITION_BYTES


def test_no_session_makes_room_for_itself_or_in_vain_or_while_its_fetch_waits(world, wide):
    world.services.budget.limit_bytes = 16 * 150 * PARTITION_BYTES
    idle, waiting = world.client(), world.client()
    session = opened(idle, *ALL[:50])
    waiting.send(1, 12, request(*ALL, session_epoch=0, max_wait_ms=2 * IDLE_MS).encode(12))
    world.clock.advance(IDLE_MS)
    assert not opened(world.client(), *ALL) and counted_bytes(world) == 150 * PARTITION_BYTES
    grown = idle.call(request(*ALL[50:60], session_id=session, session_epoch=1), FetchResponse, 12)
    assert grown.error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND and not waiting.answers()
