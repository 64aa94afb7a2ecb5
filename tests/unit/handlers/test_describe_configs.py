"""DescribeConfigs (key 32)."""

from __future__ import annotations

import pytest

from broker.handlers import describe_configs
from broker.settings import BROKER_SETTINGS, TOPIC_SETTINGS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse
from tests.unit.handlers.fakes import World


@pytest.fixture
def world() -> World:
    world = World({"log.retention.ms": "5000"})
    world.broker.add_topic("events", 3, {"cleanup.policy": "compact"})
    return world


@pytest.mark.parametrize("version", range(1, 5))
def test_topic_settings_have_value_source_and_synonyms(world: World, version: int) -> None:
    asked = DescribeConfigsResource(resource_type=2, resource_name="events", configuration_keys=None)
    request = DescribeConfigsRequest(resources=[asked], include_synonyms=True, include_documentation=True)
    (result,) = world.client().call(request, DescribeConfigsResponse, version).results
    configs = {one.name: one for one in result.configs}
    assert result.error_code == 0
    assert (configs["cleanup.policy"].value, configs["cleanup.policy"].config_source) == ("compact", 1)
    assert (configs["retention.ms"].value, configs["retention.ms"].config_source) == ("5000", 4)
    assert [(one.name, one.source) for one in configs["cleanup.policy"].synonyms] == [("cleanup.policy", 1), ("log.cleanup.policy", 5)]
    if version >= 3:
        assert configs["retention.ms"].config_type == 5
        assert configs["retention.ms"].documentation


def test_only_known_keys_are_returned(world: World) -> None:
    asked = DescribeConfigsResource(resource_type=2, resource_name="events", configuration_keys=["retention.ms", "no.such.key"])
    (result,) = world.client().call(DescribeConfigsRequest(resources=[asked]), DescribeConfigsResponse, 4).results
    assert [one.name for one in result.configs] == ["retention.ms"]


def test_a_broker_setting_overrides_the_cluster_default(world: World) -> None:
    world.broker.change_image(broker_configs={1: {"max.connections": "7"}, -1: {"max.connections": "9"}})
    resources = [DescribeConfigsResource(resource_type=4, resource_name=name, configuration_keys=["max.connections"]) for name in ("1", "")]
    response = world.client().call(DescribeConfigsRequest(resources=resources, include_synonyms=True), DescribeConfigsResponse, 4)
    own, default = (one.configs[0] for one in response.results)
    assert (own.value, own.config_source) == ("7", 2)
    assert [one.source for one in own.synonyms] == [2, 3, 5]
    assert (default.value, default.config_source) == ("9", 3)


def test_unknown_settings_are_sensitive(world: World) -> None:
    world.broker.change_image(broker_configs={1: {"my.plugin": "7"}, -1: {"my.plugin": "9", "other.plugin": "1"}})
    resources = [DescribeConfigsResource(resource_type=4, resource_name=name, configuration_keys=["my.plugin"]) for name in ("1", "")]
    response = world.client().call(DescribeConfigsRequest(resources=resources, include_synonyms=True), DescribeConfigsResponse, 4)
    own, default = (one.configs[0] for one in response.results)
    for one, source in ((own, 2), (default, 3)):
        assert (one.name, one.value, one.config_source, one.is_sensitive, one.read_only, one.config_type) == (
            "my.plugin",
            None,
            source,
            True,
            True,
            0,
        )
    assert [(one.value, one.source) for one in own.synonyms] == [(None, 2), (None, 3)]


@pytest.mark.parametrize("keys", [None, []])
def test_no_keys_return_all_settings(world: World, keys: list[str] | None) -> None:
    resources = [DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=keys) for kind, name in ((2, "events"), (4, "1"))]
    response = world.client().call(DescribeConfigsRequest(resources=resources), DescribeConfigsResponse, 4)
    of_topic, of_broker = ({one.name for one in result.configs} for result in response.results)
    assert of_topic == {name for name, one in TOPIC_SETTINGS.items() if not one.internal}
    assert of_broker == {name for name in BROKER_SETTINGS if not name.endswith(".throttled.rate")}


def test_sensitive_values_are_not_returned(world: World) -> None:
    asked = DescribeConfigsResource(resource_type=4, resource_name="1", configuration_keys=None)
    (result,) = world.client().call(DescribeConfigsRequest(resources=[asked], include_synonyms=True), DescribeConfigsResponse, 4).results
    assert all(one.value is None and all(s.value is None for s in one.synonyms) for one in result.configs if one.is_sensitive)


@pytest.mark.parametrize(
    ("kind", "name", "code"),
    [
        (2, "nope", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (2, "", ErrorCode.INVALID_TOPIC_EXCEPTION),
        (4, "2", ErrorCode.INVALID_REQUEST),
        (4, "x", ErrorCode.INVALID_REQUEST),
        (8, "2", ErrorCode.INVALID_REQUEST),
    ],
)
def test_unknown_resources_are_refused(world: World, kind: int, name: str, code: ErrorCode) -> None:
    asked = DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None)
    (result,) = world.client().call(DescribeConfigsRequest(resources=[asked]), DescribeConfigsResponse, 4).results
    assert (result.error_code, bool(result.error_message)) == (code, True)


async def test_settings_of_many_topics_are_collected_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """A request of 4 KB for 500 topics held the event loop for 200 ms."""
    for number in range(9):
        world.broker.add_topic(f"t{number}", 1)
    calls: list[str] = []
    encode = describe_configs._encode
    monkeypatch.setattr(describe_configs, "_encode", lambda setting, body: calls.append(setting.definition.name) or encode(setting, body))
    resources = [
        DescribeConfigsResource(resource_type=2, resource_name=name, configuration_keys=None) for name in ("events", *(f"t{n}" for n in range(9)))
    ]
    results = (await world.client().acall(DescribeConfigsRequest(resources=resources), DescribeConfigsResponse, 4)).results
    assert sorted(calls) == sorted(["cleanup.policy", *(one.name for one in results[0].configs)])
    policies = [{one.name: one.value for one in result.configs}["cleanup.policy"] for result in results]
    assert policies == ["compact", *["delete"] * 9]


def described(world: World, resource_type: int, name: str) -> dict[str, str | None]:
    resource = DescribeConfigsResource(resource_type=resource_type, resource_name=name, configuration_keys=None)
    (result,) = world.client().call(DescribeConfigsRequest(resources=[resource]), DescribeConfigsResponse, 4).results
    return {one.name: one.value for one in result.configs}


def test_unused_settings_of_kafka_are_read_back(world: World) -> None:
    stored = {"replica.alter.log.dirs.io.max.bytes.per.second": "789", "num.recovery.threads.per.data.dir": "4"}
    assert not stored.keys() & described(world, 4, "1").keys()
    world.broker.change_image(broker_configs={-1: stored})
    assert described(world, 4, "") == stored
    assert stored.items() <= described(world, 4, "1").items()


def test_a_throttle_is_listed_only_while_it_is_set(world: World) -> None:
    world.broker.change_image(broker_configs={1: {"leader.replication.throttled.rate": "123"}})
    settings = described(world, 4, "1")
    assert settings["leader.replication.throttled.rate"] == "123"
    assert "follower.replication.throttled.rate" not in settings


def test_a_group_has_the_sticky_assignor_for_streams(world: World) -> None:
    assert described(world, 32, "g")["streams.assignor.name"] == "sticky"
