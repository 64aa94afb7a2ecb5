"""Handlers that wait cause hardly any request of their own, and miss nothing. The tests count requests, never time."""

import threading
from collections import Counter

import pytest

import chronik
from chronik._kafka.client.administration.topics import add_partitions
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.sharing import membership, pump, session
from chronik._topics.setup_clients import THREADS
from chronik._topics.worker import Worker
from tests.integration.commands import ctl
from tests.topics.support import PATIENCE_S, client_of, settings

HANDLERS = 12
ROUNDS = 5
HOUR_S = 3600


@pytest.fixture
def requests(monkeypatch):
    """The requests of this process, as they are sent. No fetch ends by itself once its handler rests."""
    sent = []
    start = Connection.start
    monkeypatch.setattr(Connection, "start", lambda self, request, version: sent.append(request) or start(self, request, version))
    monkeypatch.setattr(session, "IDLE_WAIT_S", HOUR_S)
    monkeypatch.setattr(membership, "REFRESH_S", 0.2)
    return sent


def handlers(seen, count=HANDLERS):
    return [chronik.Topic(f"t{number}", str).handler(group=f"g{number}")(lambda value: seen.append(value)) for number in range(count)]


async def come_to_rest(kafka, requests, count=HANDLERS):
    """Wait for `ROUNDS` refreshes in a row that each serve all handlers, with nothing but probes and a heartbeat of each between them."""

    def is_at_rest():
        kinds = Counter()
        for request in reversed(requests[:]):
            kind = type(request).__name__
            is_refresh = kind == "MetadataRequest" and len(request.topics or ()) == count
            kinds["refresh" if is_refresh else kind] += 1
            if kinds["refresh"] == ROUNDS:
                others = kinds.keys() - {"refresh", "ApiVersionsRequest", "ShareGroupHeartbeatRequest"}
                return not others and kinds["ShareGroupHeartbeatRequest"] <= count
        return False

    requests.clear()
    await kafka.async_wait_for(is_at_rest, PATIENCE_S)


async def handled(kafka, value, seen):
    kafka.produce("t0", value)
    await kafka.async_wait_for(lambda: value in seen, PATIENCE_S)


@pytest.mark.slow
async def test_one_refresh_serves_all_handlers_and_they_still_notice_jobs_and_deletions(kafka, requests, caplog):
    seen = []
    async with chronik.running(*handlers(seen)):
        await come_to_rest(kafka, requests)
        await handled(kafka, "first", seen)
        await come_to_rest(kafka, requests)
        before = settings(kafka, "group", "g0")
        ctl(kafka, "config unset group g0 share.retention.hold.enable")
        await kafka.async_wait_for(lambda: "Settings of group g0 were deleted" in caplog.text, PATIENCE_S)
        assert settings(kafka, "group", "g0") == before
        await come_to_rest(kafka, requests)
        kafka.delete_topic("dlq.g1")
        await kafka.async_wait_for(lambda: "Topic dlq.g1 was deleted" in caplog.text, PATIENCE_S)


@pytest.mark.slow
async def test_a_handler_at_rest_reads_a_new_partition(kafka, requests):
    seen = []
    async with chronik.running(*handlers(seen, 1)):
        await come_to_rest(kafka, requests, 1)
        with client_of(kafka) as client:
            add_partitions(client, "t0", 2)
        kafka.produce("t0", "new", partition=1)
        await kafka.async_wait_for(lambda: seen == ["new"], PATIENCE_S)


@pytest.mark.slow
@pytest.mark.chronik(users={"shop": "secret", "root": "secret"}, acls=True, settings={"super.users": "User:root"})
async def test_a_fetch_at_rest_gets_no_job_after_its_group_was_forbidden(kafka, requests, caplog):
    seen = []
    kafka.allow("shop", "all", topic="*", group="g0")
    async with chronik.running(*handlers(seen, 1)):
        await come_to_rest(kafka, requests, 1)
        ctl(kafka, "acl remove User:shop --group g0 --operation all --yes", user="root", password="secret")
        kafka.produce("t0", "secret")
        await kafka.async_wait_for(lambda: "share group g0" in caplog.text, PATIENCE_S)
    assert seen == []


@pytest.mark.slow
async def test_the_probe_finds_a_silent_leader(kafka_cluster, requests, monkeypatch):
    """Neither a refresh nor the end of a wait would."""
    monkeypatch.setattr(membership, "REFRESH_S", HOUR_S)
    monkeypatch.setattr(pump, "SILENCE_S", HOUR_S)
    kafka_cluster.create_topic("t0")
    seen = []

    def is_probed():
        rests = [place for place, request in enumerate(requests) if getattr(request, "idle_wait_ms", 0)]
        return rests and sum(type(request).__name__ == "ApiVersionsRequest" for request in requests[rests[-1] :]) >= 2

    async with chronik.running(*handlers(seen, 1)):
        await kafka_cluster.async_wait_for(is_probed, PATIENCE_S)
        kafka_cluster.pause(leader_of=("t0", 0))
        await handled(kafka_cluster, "first", seen)
        kafka_cluster.resume()


async def test_a_start_prepares_all_handlers_on_a_few_threads_and_clients(kafka, monkeypatch):
    used = []
    prepare = Worker._prepare
    monkeypatch.setattr(Worker, "_prepare", lambda self, client: used.append((threading.current_thread(), client)) or prepare(self, client))
    async with chronik.running(*handlers([])):
        assert len(used) == HANDLERS
        assert len(set(used)) <= THREADS
