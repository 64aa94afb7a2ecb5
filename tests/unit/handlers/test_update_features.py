"""UpdateFeatures (key 57)."""

from dataclasses import replace

import pytest

from broker.metadata.levels import FEATURE_LEVEL, GROUP_KINDS
from broker.metadata.operations.operations import UseLevel
from broker.metadata.operations.upgrade import FinalizeUpgrade
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.update_features import FeatureUpdateKey, UpdateFeaturesRequest, UpdateFeaturesResponse
from chronik._kafka.security.acls import Operation, Resource

RIGHTS = [({"feature_updates": [{"feature": "transaction.version", "max_version_level": 2}]}, [(Operation.ALTER, Resource.CLUSTER)])]


@pytest.fixture
def submitted(world):
    operations = []

    async def submit(operation, timeout_ms):
        operations.append(operation)

    world.broker.controller.submit = submit
    return operations


async def update(world, levels, version=1, **more):
    updates = [FeatureUpdateKey(feature=name, max_version_level=level) for name, level in levels.items()]
    return await world.client().acall(UpdateFeaturesRequest(feature_updates=updates, **more), UpdateFeaturesResponse, version)


@pytest.mark.parametrize("version", range(3))
async def test_the_highest_metadata_version_finalizes(world, submitted, version):
    assert (await update(world, {"metadata.version": 33}, validate_only=True)).error_code == 0
    assert submitted.pop() == FinalizeUpgrade(FEATURE_LEVEL, validate_only=True)
    response = await update(world, {"metadata.version": 33}, version)
    assert (response.error_code, len(response.results), submitted) == (0, version < 2, [FinalizeUpgrade(FEATURE_LEVEL)])


@pytest.mark.parametrize(
    ("name", "level", "text"), [("x", 1, "features are"), ("kraft.version", 2, "up to level 1"), ("kraft.version", 0, "lowered")]
)
async def test_one_impossible_level_refuses_all(world, submitted, name, level, text):
    response = await update(world, {"metadata.version": 33, name: level})
    assert (response.error_code, submitted) == (ErrorCode.INVALID_UPDATE_VERSION, [])
    assert text in response.error_message


async def test_levels_stay_while_a_node_is_older(world, submitted):
    brokers = world.broker.image.brokers
    world.broker.change_image(brokers={**brokers, 2: replace(brokers[2], feature_level=GROUP_KINDS - 1)})
    assert "upgrade them first" in (await update(world, {"metadata.version": 33})).error_message
    assert ((await update(world, {"metadata.version": 25})).error_code, submitted) == (0, [])


async def test_other_features_and_downgrades_leave_the_way_back_open(world, submitted):
    await update(world, {"share.version": 2})
    for version, kind in ((0, {"allow_downgrade": True}), (1, {"upgrade_type": 2})):
        request = UpdateFeaturesRequest(feature_updates=[FeatureUpdateKey(feature="metadata.version", max_version_level=33, **kind)])
        await world.client().acall(request, UpdateFeaturesResponse, version)
    assert submitted == [UseLevel(GROUP_KINDS)]


async def test_nothing_is_sent_to_a_leader_that_may_run_the_last_release(world, submitted):
    brokers = world.broker.image.brokers
    world.broker.change_image(brokers={**brokers, 2: replace(brokers[2], feature_level=FEATURE_LEVEL - 1)})
    assert "node 2 runs an older version" in (await update(world, {"metadata.version": 33})).error_message
    assert submitted == []
