"""The settings of a topic, of a broker, and of all brokers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Literal, NamedTuple

from msgspec import Struct
from starlette.responses import Response
from starlette.routing import Route

from chronik._formats import exact_json
from chronik._kafka.client.administration import topics
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsResourceResult
from gateway.rest.bodies import PLAIN, answer
from gateway.rest.errors import EXPECTED, Code, RestError, translate
from gateway.rest.v3.calls import CLUSTER, Call, Path, Resource, only, route
from gateway.rest.v3.cluster import find_broker

_SOURCES = {
    1: "DYNAMIC_TOPIC_CONFIG",
    2: "DYNAMIC_BROKER_CONFIG",
    3: "DYNAMIC_DEFAULT_BROKER_CONFIG",
    4: "STATIC_BROKER_CONFIG",
    5: "DEFAULT_CONFIG",
    6: "DYNAMIC_BROKER_LOGGER_CONFIG",
}


class Value(Struct):
    value: Any = None

    def text(self, name: str) -> str:
        """Numbers and booleans need no quotes."""
        if self.value is None or isinstance(self.value, dict | list):
            raise RestError(Code.BAD_REQUEST, f"The setting {name} needs a text as its value")
        return self.value if isinstance(self.value, str) else exact_json.dumps(self.value)


class Setting(Value, kw_only=True):
    name: str


class _Change(Setting, kw_only=True):
    operation: Literal["SET", "DELETE"] | None = None


class _Changes(Struct):
    data: list[_Change]
    validate_only: bool | None = None


class _TopicChanges(Struct):
    topic_name: str
    configs: list[_Change]


class _ChangesOfTopics(Struct):
    data: list[_TopicChanges]
    validate_only: bool | None = None


class _Owner(NamedTuple):
    """What has settings. `kind` and `name` are those of the client; the others go into the resources."""

    kind: str
    name: str
    resource_kind: str
    path: Path
    resource_name: str
    fields: dict[str, Any]


def _topic(call: Call, topic: str) -> _Owner:
    return _Owner("topic", topic, "TopicConfig", ("topics", topic, "configs"), f"/topic={topic}/config", {"topic_name": topic})


def _broker(call: Call, broker: int) -> _Owner:
    find_broker(call, broker)
    return _Owner("broker", str(broker), "BrokerConfig", ("brokers", broker, "configs"), f"/broker={broker}/config", {"broker_id": broker})


def _all_brokers(call: Call) -> _Owner:
    return _Owner("broker", topics.ALL_BROKERS, "ClusterConfig", ("broker-configs",), "/broker-config", {"config_type": "BROKER"})


def _shown(call: Call, owner: _Owner, config: DescribeConfigsResourceResult) -> Resource:
    source = _SOURCES.get(config.config_source, "UNKNOWN")
    return call.resource(
        owner.resource_kind,
        (*owner.path, config.name),
        f"{owner.resource_name}={config.name}",
        **owner.fields,
        name=config.name,
        value=config.value,
        is_default=source == "DEFAULT_CONFIG",
        is_read_only=config.read_only,
        is_sensitive=config.is_sensitive,
        source=source,
        synonyms=[{"name": one.name, "value": one.value, "source": _SOURCES.get(one.source, "UNKNOWN")} for one in config.synonyms],
    )


def _list(call: Call, owner: _Owner) -> Resource:
    found = topics.describe_settings(call.client, owner.kind, owner.name, with_synonyms=True)
    return call.collection(owner.resource_kind, owner.path, (_shown(call, owner, one) for one in found))


def _get(call: Call, owner: _Owner, name: str) -> Resource:
    return only(_list(call, owner), f"Setting {name}", name=name)


def _set(call: Call, owner: _Owner, name: str) -> None:
    topics.change_settings(call.client, owner.kind, owner.name, {name: call.body(Value).text(name)})


def _reset(call: Call, owner: _Owner, name: str) -> None:
    topics.change_settings(call.client, owner.kind, owner.name, {}, [name])


def _alter(call: Call, owner: _Owner) -> None:
    changes = call.body(_Changes)
    topics.change_settings(call.client, owner.kind, owner.name, *_new_and_unset(changes.data), bool(changes.validate_only))


def _new_and_unset(changes: list[_Change]) -> tuple[dict[str, str], list[str]]:
    new = {one.name: one.text(one.name) for one in changes if one.operation != "DELETE"}
    return new, [one.name for one in changes if one.operation == "DELETE"]


def _alter_topics(call: Call) -> Response | None:
    """Changes nothing if a topic is missing. Otherwise each topic succeeds or fails by itself, and status 207 lists the failures."""
    body = call.body(_ChangesOfTopics)
    wanted = {one.topic_name: _new_and_unset(one.configs) for one in body.data}
    if len(wanted) < len(body.data):
        raise RestError(Code.BAD_REQUEST, "A topic is named twice; put all its changes into one entry")
    for topic in wanted:
        topics.describe_settings(call.client, "topic", topic)  # raises for a missing topic
    failures = []
    for topic, (new, unset) in wanted.items():
        try:
            topics.change_settings(call.client, "topic", topic, new, unset, bool(body.validate_only))
        except EXPECTED as cause:
            error = translate(cause)
            failures.append({"topic_name": topic, "error_code": error.code, "message": str(error)})
    return answer({"failures": failures}, PLAIN, 207) if failures else None


def _of_every_topic(call: Call) -> Resource:
    names = sorted(one.name for one in call.client.metadata().topics if one.name and not one.is_internal)
    return call.collection("TopicConfig", ("topics", "-", "configs"), (one for name in names for one in _list(call, _topic(call, name))["data"]))


def _of_every_broker(call: Call) -> Resource:
    ids = sorted(one.node_id for one in call.client.metadata([]).brokers)
    return call.collection("BrokerConfig", ("brokers", "-", "configs"), (one for node in ids for one in _list(call, _broker(call, node))["data"]))


def _routes(path: str, find_owner: Callable[..., _Owner]) -> Iterator[Route]:
    def run(work: Callable[..., Resource | None], call: Call, name: str | None = None, **parameters: Any) -> Resource | None:
        owner = find_owner(call, **parameters)
        return work(call, owner) if name is None else work(call, owner, name)

    yield route("GET", path, partial(run, _list))
    yield route("POST", path + ":alter", partial(run, _alter))
    yield route("GET", path + "/{name}", partial(run, _get))
    yield route("PUT", path + "/{name}", partial(run, _set))
    yield route("DELETE", path + "/{name}", partial(run, _reset))


routes = [
    route("GET", CLUSTER + "/topics/-/configs", _of_every_topic),
    route("POST", CLUSTER + "/topics/-/configs:alter", _alter_topics),
    route("GET", CLUSTER + "/brokers/-/configs", _of_every_broker),
    *_routes(CLUSTER + "/topics/{topic}/configs", _topic),
    *_routes(CLUSTER + "/brokers/{broker:int}/configs", _broker),
    *_routes(CLUSTER + "/broker-configs", _all_brokers),
]
