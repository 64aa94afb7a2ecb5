"""AlterClientQuotas (key 49)."""

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import alter_client_quotas as m
from chronik._kafka.security.acls import Operation, Resource
from chronik._kafka.security.quotas import CONNECTIONS, FETCH, PRODUCE, REQUEST_TIME

RIGHTS = [({"entries": [{"entity": [{"entity_type": "user", "entity_name": "ann"}]}]}, [(Operation.ALTER_CONFIGS, Resource.CLUSTER)])]
ANN = (("user", "ann"),)


async def alter(world, *changes, version=1, **fields):
    entries = [
        m.AlterClientQuotasRequestEntryData(
            entity=[m.EntityData(entity_type=kind, entity_name=name) for kind, name in entity],
            ops=[m.OpData(key=key, value=value or 0, remove=value is None) for key, value in values],
        )
        for entity, *values in changes
    ]
    response = await world.client().acall(m.AlterClientQuotasRequest(entries=entries, **fields), m.AlterClientQuotasResponse, version)
    assert [one.entity for one in response.entries] == [one.entity for one in entries]
    return [one.error_code for one in response.entries]


@pytest.mark.parametrize("version", [0, 1])
async def test_quotas_are_set_and_removed(world, version):
    both = (("client-id", None), *ANN)
    assert await alter(world, (both[::-1], (PRODUCE, 5), (FETCH, 6)), ([("ip", "0:0::1")], (CONNECTIONS, 7)), version=version) == [0, 0]
    assert await alter(world, (ANN, (PRODUCE, 1)), validate_only=True) == [0]
    assert world.broker.image.quotas == {both: {PRODUCE: 5, FETCH: 6}, (("ip", "::1"),): {CONNECTIONS: 7}}
    assert await alter(world, (both, (PRODUCE, None)), ([("ip", "::1")], (CONNECTIONS, None)), (ANN, (FETCH, None))) == [0, 0, 0]
    assert world.broker.image.quotas == {both: {FETCH: 6}}


@pytest.mark.parametrize(
    "wrong",
    [
        *((entity, (PRODUCE, 1)) for entity in ([], ANN * 2, [("group", "g")], [("user", "")], [("user", "n" * 256)], [("ip", None)])),
        *((entity, (CONNECTIONS, 1)) for entity in (ANN, [*ANN, ("ip", None)], [("ip", "host")], [("ip", "None")])),
        *((ANN, (FETCH, 1), (REQUEST_TIME, value)) for value in (0, -1, float("nan"), float("inf"))),
        (ANN, (PRODUCE, 1.5)),
        (ANN, (PRODUCE, 1e19)),
        (ANN, (PRODUCE, 1), (PRODUCE, 2)),
    ],
)
async def test_an_invalid_entry_changes_nothing_and_others_are_made(world, wrong):
    assert await alter(world, wrong, ([("user", None)], (FETCH, 2))) == [ErrorCode.INVALID_REQUEST, 0]
    assert world.broker.image.quotas == {(("user", None),): {FETCH: 2}}


async def test_a_large_request_stops_at_the_limit_of_entities(world, monkeypatch):
    monkeypatch.setattr("broker.metadata.operations.quotas.ENTITIES_MAX", 299)
    assert await alter(world, *(([("user", f"u{n}")], (FETCH, 1)) for n in range(300))) == [0] * 299 + [ErrorCode.POLICY_VIOLATION]
    assert await alter(world, ([("user", "u0")], (FETCH, 2))) == [0]
