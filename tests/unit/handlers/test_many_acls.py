"""More ACLs than one operation searches."""

from dataclasses import replace

import pytest

from broker.metadata.operations.acls import AT_ONCE_MAX, CreateAcls
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from tests.unit.handlers.rights import allow
from tests.unit.handlers.token_world import TokenWorld

DENY = Acl(Resource.TOPIC, "t", Pattern.PREFIXED, "User:u1", "*", Operation.READ, Permission.DENY)
ANY = dict.fromkeys(("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), 1)
OF_U1 = {**ANY, "resource_name_filter": None, "host_filter": None, "principal_filter": "User:u1"}


@pytest.mark.slow
async def test_they_need_new_nodes_and_are_deleted_in_parts():
    world = TokenWorld()
    world.enforce(*(allow(Operation.READ, Resource.TOPIC, f"t{number}", f"u{number % 10}") for number in range(AT_ONCE_MAX)))
    brokers = world.broker.image.brokers
    world.broker.change_image(brokers={**brokers, 2: replace(brokers[2], feature_level=5)})
    with pytest.raises(KafkaError, match="older version"):
        await world.submit(CreateAcls((DENY,)))
    world.broker.change_image(brokers=brokers)
    await world.submit(CreateAcls((DENY,)))
    assert len((await world.ask(29, "admin", **OF_U1)).resources) == 1_001
    (result,) = (await world.ask(31, "admin", filters=[OF_U1])).filter_results
    assert [one.permission_type for one in result.matching_acls] == [Permission.ALLOW] * 1_000 + [Permission.DENY]
    assert world.broker.image.acls.count == 9_000


async def test_one_resource_has_a_limit():
    acls = tuple(allow(Operation.READ, Resource.TOPIC, "t", f"u{number}") for number in range(AT_ONCE_MAX + 1))
    assert [item.error for item in (await TokenWorld().submit(CreateAcls(acls))).items[-2:]] == [0, ErrorCode.POLICY_VIOLATION]
