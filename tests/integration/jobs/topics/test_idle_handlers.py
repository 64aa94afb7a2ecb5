"""Handlers that wait cause hardly any request of their own, and miss nothing. The tests count requests, never time."""

import asyncio
import threading
from collections import Counter
from contextlib import closing

import pytest

import chronik
from chronik._kafka.client.administration.topics import add_partitions
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.sharing import holdings, membership, pump, session
from chronik._kafka.protocol._generated.metadata import MetadataRequest
from chronik._kafka.sharing import Verdict
from chronik._topics.handlers import handlers_of
from chronik._topics.running import working
from chronik._topics.schedules.workers import worker_for
from chronik._topics.setup_clients import THREADS, SetupClients
from chronik._topics.worker import Worker
from tests.integration.jobs.topics.support import PATIENCE_S, client_of, settings
from tests.integration.support.commands import ctl

HANDLERS = 12
ROUNDS = 5
HOUR_S = 3600
SURVEYS = {"MetadataRequest", "ListOffsetsRequest", "FindCoordinatorRequest", "DescribeShareGroupOffsetsRequest"}


@pytest.fixture
def requests(monkeypatch):
    """The requests of this process, as they are sent. No fetch ends by itself once its handler rests."""
    sent = []
    start = Connection.start
    monkeypatch.setattr(Connection, "start", lambda self, request, version: sent.append(request) or start(self, request, version))
    monkeypatch.setattr(session, "IDLE_WAIT_S", HOUR_S)
    monkeypatch.setattr(membership, "REFRESH_S", 0.2)
    monkeypatch.setattr(membership, "ROUNDS_WITH_VERSION", 1)
    return sent


def handlers(seen, count=HANDLERS):
    return [chronik.Topic(f"t{number}", str).handler(group=f"g{number}")(lambda value: seen.append(value)) for number in range(count)]


async def come_to_rest(kafka, requests, count=HANDLERS, besides=(), clear=True):
    """Wait for `ROUNDS` refreshes in a row that each serve all handlers, with nothing but probes and a heartbeat of each between them."""

    def is_at_rest():
        kinds = Counter()
        for request in reversed(requests[:]):
            kind = type(request).__name__
            is_refresh = kind == "MetadataRequest" and len(request.topics or ()) == count
            kinds["refresh" if is_refresh else kind] += 1
            if kinds["refresh"] == ROUNDS:
                others = kinds.keys() - {"refresh", "ApiVersionsRequest", "ShareGroupHeartbeatRequest", *besides}
                return not others and kinds["ShareGroupHeartbeatRequest"] <= count
        return False

    if clear:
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


async def test_single_values_are_reported_together_and_at_the_latest_by_the_stop(kafka, requests, monkeypatch):
    monkeypatch.setattr(holdings, "QUIET_GATHER_S", HOUR_S)
    monkeypatch.setattr(holdings, "GATHER_S", 0)
    seen = []
    kafka.create_topic("t0")
    async with chronik.running(*handlers(seen, 1)):
        for number in range(ROUNDS):
            await handled(kafka, str(number), seen)

    reports = []
    for request in requests:
        if type(request).__name__ in ("ShareFetchRequest", "ShareAcknowledgeRequest"):
            batches = [batch for topic in request.topics for one in topic.partitions for batch in one.acknowledgement_batches]
            reports += [batches] if batches else []
    accepts = [batch for batches in reports for batch in batches if batch.acknowledge_types == [Verdict.ACCEPT]]
    assert sorted(offset for batch in accepts for offset in range(batch.first_offset, batch.last_offset + 1)) == list(range(ROUNDS))
    without_renewal = [batches for batches in reports if all(batch in accepts for batch in batches)]
    assert len(without_renewal) <= 3, "the first, the stop, and a call that ends after the stop has begun"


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


@pytest.mark.slow
async def test_only_a_new_version_makes_handlers_read_the_metadata_early(kafka, requests, monkeypatch):
    seen = []
    async with chronik.running(*handlers(seen, 1)):
        await come_to_rest(kafka, requests, 1)
        monkeypatch.setattr(membership, "ROUNDS_WITH_VERSION", 10**6)

        def has_only_read_versions():
            last = [one for one in requests[:] if isinstance(one, MetadataRequest) or getattr(one, "any_order", False)][-2 * ROUNDS :]
            return kinds_of(last) == {"ApiVersions": 2 * ROUNDS}

        await kafka.async_wait_for(has_only_read_versions, PATIENCE_S)
        with client_of(kafka) as client:
            add_partitions(client, "t0", 2)
        kafka.produce("t0", "new", partition=1)
        await kafka.async_wait_for(lambda: seen == ["new"], PATIENCE_S)


def declare_all(count):
    schedules = [chronik.every("0 3 29 2 *", name=f"s{number}")(lambda due: None) for number in range(count)]
    return [*handlers([], count), *schedules]


def kinds_of(requests):
    return Counter(type(request).__name__.removesuffix("Request") for request in requests[:])


@pytest.mark.slow
async def test_a_second_start_writes_nothing_and_reads_for_all_at_once(kafka, requests, monkeypatch):
    count = 2 * HANDLERS
    functions = declare_all(count)
    async with chronik.running(*functions):
        await come_to_rest(kafka, requests, 2 * count, besides=SURVEYS)
    monkeypatch.setattr(membership, "REFRESH_S", HOUR_S)
    requests.clear()
    workers = list(map(worker_for, handlers_of(functions)))
    async with working(workers):
        assert all(worker.is_working for worker in workers)
        await kafka.async_wait_for(lambda: len({one.group_id for one in requests[:] if getattr(one, "max_records", 0)}) == 2 * count, PATIENCE_S)
        kinds = kinds_of(requests)
    assert not kinds.keys() & {"CreateTopics", "IncrementalAlterConfigs", "Produce", "AlterShareGroupOffsets"}
    assert kinds["DescribeConfigs"] < count
    assert kinds["Metadata"] < count
    assert kinds["ListOffsets"] + kinds["Fetch"] + kinds["DescribeShareGroupOffsets"] < count


async def test_a_first_start_creates_the_topics_together(kafka, requests):
    async with chronik.running(*handlers([])):
        assert kinds_of(requests)["CreateTopics"] == 2


@pytest.mark.slow
async def test_a_change_of_the_metadata_is_read_once_for_all_handlers(kafka, requests):
    async with chronik.running(*handlers([])):
        await come_to_rest(kafka, requests)
        requests.clear()
        kafka.create_topic("other")
        await kafka.async_wait_for(lambda: kinds_of(requests)["DescribeConfigs"], PATIENCE_S)
        await come_to_rest(kafka, requests, clear=False)
        read = Counter(one.resource_name for request in requests[:] for one in getattr(request, "resources", ()))
        assert max(read.values()) == 1
        assert kinds_of(requests)["DescribeConfigs"] < HANDLERS


@pytest.mark.slow
@pytest.mark.chronik(users={"shop": "secret"}, acls=True)
async def test_a_missing_right_is_reported_for_its_own_handler(kafka):
    kafka.allow("shop", "all", topic="*")
    for group in ("g0", "g2"):
        kafka.allow("shop", "all", group=group)
    workers = list(map(worker_for, handlers_of(handlers([], 3))))
    with closing(SetupClients(PATIENCE_S)) as clients:
        results = await asyncio.gather(*(worker.prepare(clients) for worker in workers), return_exceptions=True)
    assert [worker.is_working for worker in workers] == [True, False, True]
    assert "group g1" in str(results[1])


async def test_a_choice_of_an_operator_after_the_common_read_is_kept(kafka, monkeypatch):
    prepare = Worker._prepare

    def prepare_late(self, client):
        ctl(kafka, "config set group g0 share.auto.offset.reset=latest")
        prepare(self, client)

    monkeypatch.setattr(Worker, "_prepare", prepare_late)
    async with chronik.running(*handlers([], 1)):
        assert settings(kafka, "group", "g0")["share.auto.offset.reset"] == "latest"
