"""Fetch (key 1): limits, waiting, errors, sessions."""

from __future__ import annotations

import pytest

from broker.partition.api import CHUNKS_MAX, SLOW, ReadResult
from broker.serving import fetch_pass
from broker.serving.fetch_sessions import LINGER_MS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchResponse, ForgottenTopic
from tests.unit.handlers.fakes import Client, World, batch, decode_answer
from tests.unit.handlers.fetching import flat, log, put, request


@pytest.fixture
def world() -> World:
    world = World()
    world.broker.add_topic("events", 4, elsewhere=[3])
    return world


@pytest.mark.parametrize("version", range(4, 19))
def test_returns_committed_records(world: World, version: int) -> None:
    stored = put(log(world), b"a", b"b")
    log(world).auto_commit = False
    put(log(world), b"not committed")
    response = world.client().call(request(("events", 0, 0)), FetchResponse, version)
    assert flat(response) == [("events", 0, 0, b"".join(stored))]
    one = response.responses[0].partitions[0]
    assert (one.high_watermark, one.last_stable_offset) == (2, 2)
    assert one.aborted_transactions is None


def test_read_committed_returns_aborted_transactions(world: World) -> None:
    put(log(world), b"a")
    log(world).aborted = [(5, 0)]
    one = world.client().call(request(("events", 0, 0), isolation_level=1), FetchResponse, 12).responses[0].partitions[0]
    assert [(a.producer_id, a.first_offset) for a in one.aborted_transactions] == [(5, 0)]


def test_size_limits_of_kip_74(world: World) -> None:
    """The first partition with data returns one batch even if it exceeds the limit; the others only what fits."""
    size = len(batch(b"x"))
    stored = [put(log(world, index), b"x", b"y") for index in range(3)]
    got = flat(world.client().call(request(*[("events", i, 0) for i in range(3)], partition_max_bytes=1), FetchResponse, 12))
    assert [records for *_, records in got] == [stored[0][0], b"", b""]
    got = flat(world.client().call(request(*[("events", i, 0) for i in range(3)], partition_max_bytes=size), FetchResponse, 12))
    assert [records for *_, records in got] == [one[0] for one in stored]
    got = flat(world.client().call(request(*[("events", i, 0) for i in range(3)], max_bytes=3 * size), FetchResponse, 12))
    assert [records for *_, records in got] == [b"".join(stored[0]), stored[1][0], b""]


def test_an_empty_fetch_waits_for_new_records(world: World) -> None:
    client = world.client()
    sent = client.send(1, 12, request(("events", 0, 0), ("events", 1, 0), max_wait_ms=500).encode(12))
    assert client.answers() == []
    world.clock.advance(300)
    assert client.answers() == []
    stored = put(log(world, 1), b"late")
    response = decode_answer(client.answers()[0], sent, FetchResponse, 12)
    assert flat(response) == [("events", 0, 0, b""), ("events", 1, 0, stored[0])]
    world.clock.advance(2 * LINGER_MS + 20)
    assert log(world, 0).waiters == log(world, 1).waiters == []
    assert len(world.services.wheel) == 0


def test_records_committed_in_one_loop_turn_are_returned_together(world: World) -> None:
    client = world.client()
    sent = client.send(1, 12, request(("events", 0, 0), ("events", 1, 0), max_wait_ms=500).encode(12))
    put(log(world, 0), b"a")
    put(log(world, 1), b"b")
    response = decode_answer(client.answers()[0], sent, FetchResponse, 12)
    assert all(records for *_, records in flat(response))


def test_waits_for_min_bytes(world: World) -> None:
    size = len(batch(b"x"))
    client = world.client()
    sent = client.send(1, 12, request(("events", 0, 0), max_wait_ms=500, min_bytes=3 * size).encode(12))
    for _ in range(2):
        put(log(world), b"x")
        assert client.answers() == []
    put(log(world), b"x")
    assert len(flat(decode_answer(client.answers()[0], sent, FetchResponse, 12))[0][3]) == 3 * size


@pytest.mark.parametrize("min_bytes", [1, 10_000])
def test_after_max_wait_ms_the_available_records_are_returned(world: World, min_bytes: int) -> None:
    client = world.client()
    sent = client.send(1, 12, request(("events", 0, 0), max_wait_ms=500, min_bytes=min_bytes).encode(12))
    if min_bytes > 1:
        put(log(world), b"x")
    world.clock.advance(480)
    assert client.answers() == []
    world.clock.advance(40)
    records = flat(decode_answer(client.answers()[0], sent, FetchResponse, 12))[0][3]
    assert records == b"".join(log(world).batches)
    world.clock.advance(2 * LINGER_MS + 20)
    assert log(world).waiters == []


def test_a_waiting_fetch_ends_when_leadership_is_lost(world: World) -> None:
    client = world.client()
    sent = client.send(1, 16, request(("events", 0, 0), max_wait_ms=500).encode(16))
    world.broker.leaders.known[log(world).group_id] = (2, 4)
    log(world).lose_leadership()
    response = decode_answer(client.answers()[0], sent, FetchResponse, 16)
    one = response.responses[0].partitions[0]
    assert one.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert (one.current_leader.leader_id, one.current_leader.leader_epoch) == (2, 4)
    assert [node.host for node in response.node_endpoints] == ["two.example"]


def test_errors_are_returned_without_waiting(world: World) -> None:
    client = world.client()
    asked = request(("events", 0, 99), ("events", 3, 0), ("events", 7, 0), ("nope", 0, 0), max_wait_ms=10_000)
    codes = [code for _, _, code, _ in flat(client.call(asked, FetchResponse, 12))]
    assert codes == [
        ErrorCode.OFFSET_OUT_OF_RANGE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    assert [code for _, _, code, _ in flat(client.call(request(("nope", 0, 0)), FetchResponse, 13))] == [ErrorCode.UNKNOWN_TOPIC_ID]


@pytest.mark.parametrize(("version", "code"), [(5, ErrorCode.NOT_LEADER_OR_FOLLOWER), (6, ErrorCode.KAFKA_STORAGE_ERROR)])
def test_a_disk_error_is_returned_as_a_retriable_error(world: World, version: int, code: ErrorCode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log(world), "_read", lambda *_: ReadResult(ErrorCode.KAFKA_STORAGE_ERROR))
    assert flat(world.client().call(request(("events", 0, 0)), FetchResponse, version)) == [("events", 0, code, b"")]


def test_a_slow_bucket_is_no_error_and_holds_back_no_other_partition(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    (stored,) = put(log(world, 1), b"a")
    monkeypatch.setattr(log(world), "_read", lambda *_: ReadResult(SLOW, (), 0, 9, 9, 0))
    response = world.client().call(request(("events", 0, 0), ("events", 1, 0)), FetchResponse, 12)
    assert flat(response) == [("events", 0, 0, b""), ("events", 1, 0, stored)]
    assert response.responses[0].partitions[0].high_watermark == 9


@pytest.mark.parametrize(("epoch", "code"), [(2, ErrorCode.FENCED_LEADER_EPOCH), (3, 0), (4, ErrorCode.UNKNOWN_LEADER_EPOCH)])
def test_other_leader_epochs_are_fenced(world: World, epoch: int, code: int) -> None:
    response = world.client().call(request(("events", 0, 0), current_leader_epoch=epoch), FetchResponse, 12)
    assert flat(response)[0][2] == code


def test_records_are_read_from_disk(world: World) -> None:
    stored = put(log(world), b"a")
    put(log(world, 1), b"b")
    log(world).from_disk = True
    client = world.client()
    sent = client.send(1, 12, request(("events", 0, 0), ("events", 1, 0), max_wait_ms=500).encode(12))
    assert client.answers() == []
    for read in log(world).disk:
        read()
    response = decode_answer(client.answers()[0], sent, FetchResponse, 12)
    assert flat(response)[0] == ("events", 0, 0, stored[0])
    assert flat(response)[1][3] == log(world, 1).batches[0]


@pytest.mark.parametrize("many", [False, True])
def test_an_unexpected_error_releases_the_memory_of_running_reads(world: World, monkeypatch: pytest.MonkeyPatch, many: bool) -> None:
    def fail(*_: object) -> None:
        raise KeyError("a bug")

    if many:
        monkeypatch.setattr(fetch_pass, "PARTITIONS_PER_TURN", 1)
    put(log(world), b"a")
    log(world).from_disk = True
    monkeypatch.setattr(log(world, 1), "read", fail)
    client = world.client()
    sent = client.send(1, 12, request(("events", 0, 0), ("events", 1, 0), ("events", 2, 0), max_wait_ms=500).encode(12))
    assert decode_answer(client.answers()[0], sent, FetchResponse, 12).error_code == ErrorCode.UNKNOWN_SERVER_ERROR
    assert world.services.reading.used_bytes > 0
    for read in log(world).disk:
        read()
    assert world.services.reading.used_bytes == 0


def test_a_disconnect_releases_the_request(world: World) -> None:
    client = world.client()
    client.send(1, 12, request(("events", 0, 0), max_wait_ms=500_000).encode(12))
    assert log(world).waiters
    client.connection.connection_lost(None)
    assert log(world).waiters == []
    world.clock.advance(LINGER_MS + 20)
    assert len(world.services.wheel) == 0


def test_a_request_without_partitions_gets_an_empty_response(world: World) -> None:
    assert world.client().call(request(max_wait_ms=10_000), FetchResponse, 12).responses == []


class TestSessions:
    """KIP-227."""

    def open(self, client: Client, *parts: tuple[str, int, int], version: int = 12) -> int:
        response = client.call(request(*parts, session_epoch=0), FetchResponse, version)
        assert response.error_code == 0
        assert response.session_id > 0
        assert [(name, index) for name, index, _, _ in flat(response)] == [(name, index) for name, index, _ in parts]
        return int(response.session_id)

    def test_incremental_responses_contain_only_changed_partitions(self, world: World) -> None:
        client = world.client()
        session = self.open(client, ("events", 0, 0), ("events", 1, 0))
        assert flat(client.call(request(session_id=session, session_epoch=1), FetchResponse, 12)) == []
        stored = put(log(world, 1), b"new")
        response = client.call(request(session_id=session, session_epoch=2), FetchResponse, 12)
        assert response.session_id == session
        assert flat(response) == [("events", 1, 0, stored[0])]
        # The client sends its new offset. Without new records, the response is empty.
        response = client.call(request(("events", 1, 1), session_id=session, session_epoch=3), FetchResponse, 12)
        assert flat(response) == []

    def test_waits_for_any_partition_of_the_session(self, world: World) -> None:
        client = world.client()
        session = self.open(client, ("events", 0, 0), ("events", 1, 0))
        sent = client.send(1, 12, request(session_id=session, session_epoch=1, max_wait_ms=500).encode(12))
        assert client.answers() == []
        stored = put(log(world, 0), b"x")
        assert flat(decode_answer(client.answers()[0], sent, FetchResponse, 12)) == [("events", 0, 0, stored[0])]

    def test_forgotten_partitions_are_not_returned(self, world: World) -> None:
        client = world.client()
        session = self.open(client, ("events", 0, 0), ("events", 1, 0))
        put(log(world, 0), b"x")
        put(log(world, 1), b"y")
        forgotten = [ForgottenTopic(topic="events", partitions=[0])]
        response = client.call(request(session_id=session, session_epoch=1, forgotten_topics_data=forgotten), FetchResponse, 12)
        assert [index for _, index, _, _ in flat(response)] == [1]

    def test_forgetting_all_partitions_ends_the_session(self, world: World) -> None:
        client = world.client()
        session = self.open(client, ("events", 0, 0))
        forgotten = [ForgottenTopic(topic="events", partitions=[0])]
        response = client.call(request(session_id=session, session_epoch=1, forgotten_topics_data=forgotten), FetchResponse, 12)
        assert (response.error_code, response.session_id) == (0, 0)
        assert len([one for one in world.services.sessions.kept() if one.session_id]) == 0

    def test_partitions_take_turns_when_the_response_is_small(self, world: World) -> None:
        client = world.client()
        session = self.open(client, ("events", 0, 0), ("events", 1, 0))
        for index in (0, 1):
            put(log(world, index), b"a", b"b")
        order = []
        for epoch in (1, 2, 3, 4):
            response = client.call(request(session_id=session, session_epoch=epoch, max_bytes=1), FetchResponse, 12)
            order += [index for _, index, _, records in flat(response) if records]
        assert order == [0, 1, 0, 1]

    def test_the_first_response_after_an_error_contains_the_partition(self, world: World) -> None:
        client = world.client()
        session = self.open(client, ("events", 0, 0))
        log(world).lose_leadership()
        assert flat(client.call(request(session_id=session, session_epoch=1), FetchResponse, 12))[0][2] == ErrorCode.NOT_LEADER_OR_FOLLOWER
        log(world).leads = True
        assert flat(client.call(request(session_id=session, session_epoch=2), FetchResponse, 12))[0][2] == 0

    def test_unknown_sessions_and_wrong_epochs_are_refused(self, world: World) -> None:
        client = world.client()
        session = self.open(client, ("events", 0, 0))
        unknown = client.call(request(session_id=999, session_epoch=1), FetchResponse, 12)
        assert (unknown.error_code, unknown.session_id) == (ErrorCode.FETCH_SESSION_ID_NOT_FOUND, 0)
        assert client.call(request(session_id=session, session_epoch=7), FetchResponse, 12).error_code == ErrorCode.INVALID_FETCH_SESSION_EPOCH
        assert client.call(request(session_id=session, session_epoch=1), FetchResponse, 12).error_code == 0
        repeated = client.call(request(session_id=session, session_epoch=1), FetchResponse, 12)
        assert repeated.error_code == ErrorCode.INVALID_FETCH_SESSION_EPOCH

    def test_a_session_uses_either_names_or_ids(self, world: World) -> None:
        client = world.client()
        session = self.open(client, ("events", 0, 0), version=13)
        assert client.call(request(session_id=session, session_epoch=1), FetchResponse, 12).error_code == ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR

    @pytest.mark.parametrize("epoch", [-1, 0])
    def test_a_full_fetch_ends_the_former_session(self, world: World, epoch: int) -> None:
        client = world.client()
        session = self.open(client, ("events", 0, 0))
        response = client.call(request(("events", 0, 0), session_id=session, session_epoch=epoch), FetchResponse, 12)
        assert len([one for one in world.services.sessions.kept() if one.session_id]) == (1 if epoch == 0 else 0)
        assert response.session_id != session
        assert client.call(request(session_id=session, session_epoch=1), FetchResponse, 12).error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_a_fetch_does_not_fill_the_queue_of_the_disk(world: World) -> None:
    """All clients share it, and a request can name thousands of partitions."""
    world.broker.add_topic("wide", 50)
    partitions = [world.broker.partitions.get("wide", index) for index in range(50)]
    for partition in partitions:
        put(partition, b"a")
        partition.from_disk = True
    client = world.client()
    sent = client.send(1, 12, request(*(("wide", index, 0) for index in range(50)), max_wait_ms=500).encode(12))
    while reads := [partition.disk for partition in partitions if partition.disk]:
        assert len(reads) <= fetch_pass.DISK_READS_MAX and not client.answers()
        reads[0].pop()()
        world.clock.turn()
    response = decode_answer(client.answers()[0], sent, FetchResponse, 12)
    assert all(records for *_, records in flat(response)) and len(flat(response)) == 50
    assert world.services.reading.used_bytes == 0


def test_tiny_batches_fill_a_response_by_their_number(world: World) -> None:
    """A request of 7 KB named a partition 300 times. Sending its tiny batches held the event loop for 1.5 s, and took 120 MiB."""
    stored = put(log(world), b"a")
    log(world).batches *= CHUNKS_MAX // 2
    log(world).high_watermark = len(log(world).batches)
    response = world.client().call(request(*[("events", 0, 0)] * 20, min_bytes=1 << 24, max_wait_ms=60_000), FetchResponse, 8)
    assert sum(len(records) for *_, records in flat(response)) == CHUNKS_MAX * len(stored[0])
