"""DescribeClientQuotas (key 48)."""

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_client_quotas import ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse

ENTITIES = [(("user", "ann"),), (("user", None),), (("client-id", "c"), ("user", "ann")), (("ip", "::1"),)]


def describe(world, components, strict=False, version=1):
    parts = [ComponentData(entity_type=kind, match_type=how, match=name) for kind, how, name in components]
    return world.client().call(DescribeClientQuotasRequest(components=parts, strict=strict), DescribeClientQuotasResponse, version)


@pytest.mark.parametrize(
    ("components", "strict", "expected"),
    [
        ([], False, [0, 1, 2, 3]),
        ([], True, []),
        ([("user", 0, "ann")], False, [0, 2]),
        ([("user", 0, "ann")], True, [0]),
        ([("user", 1, None)], False, [1]),
        ([("user", 2, None)], True, [0, 1]),
        ([("user", 2, None), ("client-id", 0, "c")], True, [2]),
        ([("ip", 0, "0::1")], True, [3]),
    ],
)
def test_filters(world, components, strict, expected):
    quotas = {entity: {"connection_creation_rate" if n == 3 else "producer_byte_rate": n + 1.0} for n, entity in enumerate(ENTITIES)}
    world.broker.change_image(quotas=quotas)
    for version in (0, 1):
        entries = describe(world, components, strict, version).entries
        found = {tuple((p.entity_type, p.entity_name) for p in one.entity): {v.key: v.value for v in one.values} for one in entries}
        assert found == {ENTITIES[n]: quotas[ENTITIES[n]] for n in expected}


def test_invalid_filters(world):
    assert describe(world, [("group", 2, None)]).error_code == ErrorCode.UNSUPPORTED_VERSION
    for wrong in ([("user", 0, None)], [("user", 1, "a")], [("user", 3, None)], [("user", 2, None)] * 2, [("user", 2, None), ("ip", 2, None)]):
        assert describe(world, wrong).error_code == ErrorCode.INVALID_REQUEST
