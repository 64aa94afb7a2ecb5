"""The REST proxy under random steps of a user, faults and quotas."""

import random
from types import SimpleNamespace

import httpx
import pytest

from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.produce import ProduceResponse
from chronik._kafka.records.reader import Record
from gateway.node import ITSELF
from gateway.rest.writing import Writers
from tests.integration.support.commands import transcript
from tests.integration.support.rest import produce, typed

pytestmark = pytest.mark.slow

INSTANCE = "/consumers/g/instances/one"
PLACES = [{"topic": "t", "partition": number} for number in range(2)]


@pytest.fixture
def http(kafka):
    kafka.create_topic("t", len(PLACES))
    with httpx.Client(base_url=kafka.rest_proxy_urls[0], timeout=90, trust_env=False) as made:
        yield made


def create(http, automatic):
    settings = {"name": "one", "format": "json", "auto.offset.reset": "earliest", "auto.commit.enable": automatic}
    assert http.post("/consumers/g", json=settings).status_code == 200
    assert http.post(f"{INSTANCE}/assignments", json={"partitions": PLACES}).status_code == 204


@pytest.mark.parametrize(("seed", "automatic"), [(1, False), (2, True)])
def test_random_steps_match_a_model(kafka, http, seed, automatic):
    chance, logs, positions, committed = random.Random(seed), [[], []], [0, 0], [0, 0]

    def poll(count):
        behind = positions != [len(log) for log in logs]
        rows = http.get(f"{INSTANCE}/records", params={"timeout": 30_000 if behind else 10, "max_bytes": 4 * count + 1}).json()
        assert bool(rows) == behind and len(rows) <= max(count, 1), rows
        for row in rows:
            number = row["partition"]
            assert (row["offset"], row["value"]) == (positions[number], logs[number][positions[number]])
            positions[number] += 1

    create(http, automatic)
    for step in chance.choices(["produce", "poll", "commit", "seek", "again"], [3, 4, 1, 1, 1], k=60):
        number = chance.randrange(2)
        if step == "produce":
            values = chance.sample(range(1000, 10_000), chance.randint(1, 5))  # four bytes each
            found = http.post("/topics/t", headers=typed("json"), json={"records": [{"value": one, "partition": number} for one in values]}).json()
            assert found["offsets"][0]["offset"] == len(logs[number])
            logs[number] += values
        elif step == "poll":
            poll(chance.choice([0, 2, 3, 100]))
        elif step == "seek":
            positions[number] = chance.randint(0, len(logs[number]))
            assert http.post(f"{INSTANCE}/positions", json={"offsets": [PLACES[number] | {"offset": positions[number]}]}).status_code == 204
        elif step == "commit":
            assert http.post(f"{INSTANCE}/offsets", json={}).status_code == 200
            committed = positions.copy()
        else:
            assert [http.delete(INSTANCE).status_code for _ in range(2)] == [204, 404]
            committed = positions.copy() if automatic else committed
            positions[:] = committed
            create(http, automatic)
        if step in ("commit", "again"):
            assert {0: 0, 1: 0} | kafka.committed("g", "t") == dict(enumerate(committed))
    while positions != [len(log) for log in logs]:
        poll(100)


def test_a_deletion_reports_a_failed_commit(kafka, http):
    kafka.produce("t", "1")
    with kafka.fail("OffsetCommit", "GROUP_AUTHORIZATION_FAILED"):
        create(http, True)
        assert http.post(f"{INSTANCE}/positions", json={"offsets": [PLACES[0] | {"offset": 1}]}).status_code == 204
        response = http.delete(INSTANCE)
    assert response.status_code == 403 and "last commit failed" in response.text
    assert http.delete(INSTANCE).status_code == 404 and not kafka.committed("g", "t")


def test_the_quota_of_the_user_applies(kafka, http):
    assert not transcript("quota set producer_byte_rate=10000 --for-user ANONYMOUS", bootstrap_servers=kafka.bootstrap_servers).startswith("exit")
    for value in ("x" * 110_000, "y"):
        assert produce(http, "t", "json", value)["offsets"][0]["error"] is None
    kafka.wait_for(lambda: "throttled by the quota producer_byte_rate" in kafka.log())
    assert len(kafka.records("t")) == 2


def test_a_finalized_cluster_accepts_implied_imports(http):
    schema = 'syntax = "proto3"; message M { confluent.type.Decimal a = 1; }'
    assert produce(http, "t", "protobuf", {}, value_schema=schema)["value_schema_id"] == 1


@pytest.mark.parametrize("timeouts", [1, 3])
def test_a_refusal_is_not_reported_for_a_partition_that_timed_out(kafka, monkeypatch, timeouts):
    kafka.create_topic("t", 2, config={"max.message.bytes": 1000})
    ask, errors = Connection.ask, [ErrorCode.REQUEST_TIMED_OUT] * timeouts

    def timing_out(*arguments, **options):
        answer = ask(*arguments, **options)
        if isinstance(answer, ProduceResponse) and errors and (last := answer.responses[0].partition_responses[-1]).index == 1:
            last.error_code = errors.pop()
        return answer

    monkeypatch.setattr(Connection, "ask", timing_out)
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client:
        found = Writers(SimpleNamespace(client=lambda *_: client)).write(
            ITSELF, "t", [Record(0, 0, None, value, ()) for value in (bytes(2000), b"small")], [0, 1]
        )
    assert [getattr(one, "code", one) for one in found] == [413, (1, 0)] and not errors
    assert [one.value for one in kafka.records("t")] == [b"small"]
