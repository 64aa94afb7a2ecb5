"""An ACL that some node would ignore is refused, or shown in health if an older version has stored it."""

from dataclasses import replace

import pytest

from broker.handlers import create_acls
from broker.metadata.builder import DEFAULT_BROKER
from broker.metadata.levels import RELEASE_0_3
from broker.metadata.operations.draft import ItemResult
from broker.serving.authorization import NOT_ENFORCED
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.create_acls import AclCreation, CreateAclsRequest
from tests.unit.handlers.fakes import World
from tests.unit.metadata.acls import acl
from tests.unit.security.support import by_resource


def change(world, **changes):
    world.broker.change_image(broker_configs={DEFAULT_BROKER: {"authorizer.class.name": "StandardAuthorizer"}}, **changes)
    world.services.authorizer.update(world.broker.image)
    return " ".join(world.stats.troubles.shown().get(NOT_ENFORCED, ()))


@pytest.mark.parametrize(("level", "code"), [(RELEASE_0_3 - 1, ErrorCode.UNSUPPORTED_VERSION), (RELEASE_0_3, 0)])
async def test_it_never_reaches_a_controller_that_stores_any_host(level, code):
    world, stored = World(), []

    async def store(acls, _):
        stored.extend(one.host for one in acls)
        return [ItemResult()] * len(acls)

    world.broker.controller.create_acls = store
    change(world, feature_level=level)
    fields = {"resource_type": 2, "resource_name": "t", "resource_pattern_type": 3, "principal": "User:a", "operation": 3, "permission_type": 2}
    request = CreateAclsRequest(creations=[AclCreation(host=host, **fields) for host in ("localhost", "::1", "fd00::/8")])
    response = await create_acls.handle(world.services, None, request)
    assert [one.error_code for one in response.results] == [ErrorCode.INVALID_REQUEST, 0, code]
    assert stored == (["::1"] if code else ["::1", "fd00::/8"])


def test_health_shows_it_until_it_is_removed_or_acts():
    world, network = World(), acl(host="10.0.0.0/8")
    brokers = world.broker.image.brokers
    mixed = {**brokers, 2: replace(brokers[2], feature_level=RELEASE_0_3 - 1)}
    assert "'localhost'" in change(world, acls=by_resource([network, acl(host="localhost")]))
    assert not change(world, acls=by_resource([network]))
    assert "(2) ignore" in change(world, brokers=mixed)
    assert not change(world, brokers=brokers)
    assert not change(world, brokers=mixed, acls={})
