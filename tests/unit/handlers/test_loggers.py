"""The resource type BROKER_LOGGER."""

import logging

import pytest

from broker.io.log_levels import TARGETS
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse
from chronik._kafka.protocol._generated.incremental_alter_configs import AlterableConfig, IncrementalAlterConfigsResponse
from tests.unit.handlers.configs import build_request
from tests.unit.handlers.fakes import World


@pytest.fixture
def world(caplog):
    for target in TARGETS:
        caplog.set_level("INFO", target)  # and restored afterwards
    return World()


async def alter(world, validate_only=False, **levels):
    changes = [AlterableConfig(name=name, value=level, config_operation=int(level is None)) for name, level in levels.items()]
    request = build_request(*changes, kind=8, name="1").replaced("validate_only", validate_only)
    return (await world.client().acall(request, IncrementalAlterConfigsResponse, 1)).responses[0].error_code


def levels(world):
    request = DescribeConfigsRequest(resources=[DescribeConfigsResource(resource_type=8, resource_name="1")])
    return [one.value for one in world.client().call(request, DescribeConfigsResponse, 4).results[0].configs]


async def test_loggers_follow_the_root_unless_they_have_their_own_level(world):
    assert await alter(world, chronik_raft="DEBUG") == await alter(world, root="WARN") == 0
    assert levels(world) == ["WARN", "DEBUG", "WARN", "WARN"]
    assert logging.getLogger("chronik_raft").isEnabledFor(logging.DEBUG)
    await alter(world, chronik_raft=None)
    assert levels(world) == ["WARN"] * 4


@pytest.mark.parametrize(("more", "code"), [({"kafka": "INFO"}, 40), ({"root": "LOUD"}, 40), ({"root": None}, 42), ({"validate_only": True}, 0)])
async def test_a_refused_or_validated_request_changes_nothing(world, more, code):
    assert await alter(world, chronik_raft="DEBUG", **more) == code
    assert levels(world) == ["INFO"] * 4
