"""The rights that each request needs, and helpers that build and send it."""

from __future__ import annotations

import importlib
import re
from typing import Any, NamedTuple

from broker.node.apis import SERVED_APIS
from broker.security.acls import CLUSTER_NAME
from chronik._kafka.protocol.api_keys import ApiKey
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from tests.unit.handlers.fakes import batch
from tests.unit.handlers.group_world import EVENTS_ID, GroupWorld

O, TOPIC, GROUP, CLUSTER, ID = Operation, Resource.TOPIC, Resource.GROUP, Resource.CLUSTER, Resource.TRANSACTIONAL_ID  # noqa: E741
Right = tuple[Operation, Resource]
NAMES = {TOPIC: "events", GROUP: "g", CLUSTER: CLUSTER_NAME, ID: "tx"}


def allow(operation: Operation, resource: Resource, name: str = "", user: str = "ann") -> Acl:
    return Acl(resource, name or NAMES[resource], Pattern.LITERAL, f"User:{user}", "*", operation, Permission.ALLOW)


class Case(NamedTuple):
    """`rights`: what the request needs, no more and no less. `versions`: if older ones need others."""

    key: int
    body: dict[str, Any]
    rights: list[Right]
    versions: tuple[int, int] | None = None


PARTITION = {"partition_index": 0}


_EVENTS = {"name": "events", "topic_id": EVENTS_ID, "partitions": [PARTITION]}


INDEXES = {"name": "events", "topic_id": EVENTS_ID, "partition_indexes": [0]}


_PRODUCER = {"producer_id": 1, "producer_epoch": 0}


TX = {"transactional_id": "tx", **_PRODUCER}


_ADD = {"v3_and_below_transactional_id": "tx", "v3_and_below_topics": [{"name": "events", "partitions": [0]}]}


_RECORDS = {
    "topic_data": [{"name": "events", "topic_id": EVENTS_ID, "partition_data": [{"index": 0, "records": batch()}]}],
    "acks": 1,
    "timeout_ms": 9,
}


_TOPIC_SETTINGS = {"resources": [{"resource_type": 2, "resource_name": "events"}]}


_BROKER_SETTINGS = {"resources": [{"resource_type": 4, "resource_name": "1"}]}


_ALL_BROKERS = {"resources": [{"resource_type": 4, "resource_name": "", "configs": [{"name": "log.retention.ms", "value": "1"}]}]}


_SUPER_USERS = {"resources": [{"resource_type": 4, "resource_name": "", "configs": [{"name": "super.users", "value": "User:ann"}]}]}


ANY_ACL = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}


NEW_ACL = {
    "resource_type": 2,
    "resource_name": "t",
    "resource_pattern_type": 3,
    "principal": "User:ann",
    "host": "*",
    "operation": 3,
    "permission_type": 3,
}


_MARKER = {"producer_id": 1, "topics": [{"name": "events", "partition_indexes": [0]}]}


READ_RECORDS = {"topics": [{"topic": "events", "topic_id": EVENTS_ID, "partitions": [{"partition": 0}]}]}


CASES = [
    Case(0, _RECORDS, [(O.WRITE, TOPIC)]),
    Case(0, _RECORDS | {"transactional_id": "tx"}, [(O.WRITE, TOPIC), (O.WRITE, ID)]),
    Case(1, READ_RECORDS | {"session_epoch": -1}, [(O.READ, TOPIC)]),
    Case(2, {"topics": [_EVENTS | {"partitions": [{"partition_index": 0, "timestamp": -1}]}]}, [(O.DESCRIBE, TOPIC)]),
    Case(3, {"topics": [{"name": "events"}]}, [(O.DESCRIBE, TOPIC)]),
    Case(3, {"topics": [{"name": None, "topic_id": EVENTS_ID}]}, [(O.DESCRIBE, TOPIC)], (12, 13)),
    Case(8, {"group_id": "g", "topics": [_EVENTS]}, [(O.READ, GROUP), (O.READ, TOPIC)]),
    Case(9, {"group_id": "g", "topics": [INDEXES], "groups": [{"group_id": "g", "topics": [INDEXES]}]}, [(O.DESCRIBE, GROUP), (O.DESCRIBE, TOPIC)]),
    Case(10, {"key": "g", "coordinator_keys": ["g"]}, [(O.DESCRIBE, GROUP)]),
    Case(10, {"key": "tx", "coordinator_keys": ["tx"], "key_type": 1}, [(O.DESCRIBE, ID)], (1, 6)),
    Case(11, {"group_id": "g", "session_timeout_ms": 10_000}, [(O.READ, GROUP)]),
    Case(12, {"group_id": "g"}, [(O.READ, GROUP)]),
    Case(13, {"group_id": "g"}, [(O.READ, GROUP)]),
    Case(14, {"group_id": "g"}, [(O.READ, GROUP)]),
    Case(15, {"groups": ["g"]}, [(O.DESCRIBE, GROUP)]),
    Case(19, {"topics": [{"name": "events", "num_partitions": 1, "replication_factor": 1}]}, [(O.CREATE, TOPIC)]),
    Case(20, {"topics": [{"name": "events"}], "topic_names": ["events"]}, [(O.DELETE, TOPIC)]),
    Case(20, {"topics": [{"name": None, "topic_id": EVENTS_ID}]}, [(O.DELETE, TOPIC)], (6, 6)),
    Case(21, {"topics": [_EVENTS]}, [(O.DELETE, TOPIC)]),
    Case(22, {"transactional_id": "tx", "producer_id": -1, "producer_epoch": -1}, [(O.WRITE, ID)]),
    Case(22, {"transactional_id": None}, [(O.IDEMPOTENT_WRITE, CLUSTER)]),
    Case(23, {"topics": [{"topic": "events", "partitions": [{"partition": 0}]}]}, [(O.DESCRIBE, TOPIC)]),
    Case(24, _ADD, [(O.WRITE, ID), (O.WRITE, TOPIC)], (0, 3)),
    Case(24, {"transactions": [TX | {"topics": [{"name": "events", "partitions": [0]}]}]}, [(O.CLUSTER_ACTION, CLUSTER)], (4, 5)),
    Case(25, TX | {"group_id": "g"}, [(O.WRITE, ID), (O.READ, GROUP)]),
    Case(26, TX, [(O.WRITE, ID)]),
    Case(27, {"markers": [_MARKER]}, [(O.ALTER, CLUSTER)]),
    Case(27, {"markers": [_MARKER]}, [(O.CLUSTER_ACTION, CLUSTER)]),
    Case(28, TX | {"group_id": "g", "topics": [_EVENTS]}, [(O.WRITE, ID), (O.READ, GROUP), (O.READ, TOPIC)]),
    Case(29, ANY_ACL, [(O.DESCRIBE, CLUSTER)]),
    Case(30, {"creations": [NEW_ACL]}, [(O.ALTER, CLUSTER)]),
    Case(31, {"filters": [ANY_ACL]}, [(O.ALTER, CLUSTER)]),
    Case(32, _TOPIC_SETTINGS, [(O.DESCRIBE_CONFIGS, TOPIC)]),
    Case(32, _BROKER_SETTINGS, [(O.DESCRIBE_CONFIGS, CLUSTER)]),
    Case(33, _TOPIC_SETTINGS, [(O.ALTER_CONFIGS, TOPIC)]),
    Case(33, _BROKER_SETTINGS, [(O.ALTER_CONFIGS, CLUSTER)]),
    Case(34, {"dirs": [{"path": "/data", "topics": [{"name": "events", "partitions": [0]}]}]}, [(O.ALTER, CLUSTER)]),
    Case(35, {"topics": None}, [(O.DESCRIBE, CLUSTER)], (3, 5)),
    Case(37, {"topics": [{"name": "events", "count": 4, "assignments": None}]}, [(O.ALTER, TOPIC)]),
    Case(42, {"groups_names": ["g"]}, [(O.DELETE, GROUP)]),
    Case(43, {"topic_partitions": [{"topic": "events", "partitions": [0]}]}, [(O.ALTER, CLUSTER)]),
    Case(44, _TOPIC_SETTINGS, [(O.ALTER_CONFIGS, TOPIC)]),
    Case(44, _BROKER_SETTINGS, [(O.ALTER_CONFIGS, CLUSTER)]),
    Case(33, _ALL_BROKERS, [(O.ALTER_CONFIGS, CLUSTER), (O.ALTER, CLUSTER)]),
    Case(44, _ALL_BROKERS, [(O.ALTER_CONFIGS, CLUSTER)]),
    Case(44, _SUPER_USERS, [(O.ALTER_CONFIGS, CLUSTER), (O.ALTER, CLUSTER)]),
    Case(45, {"topics": [{"name": "events", "partitions": [{"partition_index": 0, "replicas": [1]}]}]}, [(O.ALTER, CLUSTER)]),
    Case(46, {"topics": None}, [(O.DESCRIBE, CLUSTER)]),
    Case(47, {"group_id": "g", "topics": [{"name": "events", "partitions": [PARTITION]}]}, [(O.DELETE, GROUP), (O.READ, TOPIC)]),
    Case(48, {}, [(O.DESCRIBE_CONFIGS, CLUSTER)]),
    Case(50, {}, [(O.DESCRIBE, CLUSTER)]),
    Case(51, {"deletions": [{"name": "bob", "mechanism": 1}]}, [(O.ALTER, CLUSTER)]),
    Case(55, {"topics": [{"topic_name": "x", "partitions": [PARTITION]}]}, [(O.DESCRIBE, CLUSTER)]),
    Case(61, {"topics": [{"name": "events", "partition_indexes": [9]}]}, [(O.READ, TOPIC)]),
    Case(64, {"broker_id": 2}, [(O.ALTER, CLUSTER)]),
    Case(65, {"transactional_ids": ["tx"]}, [(O.DESCRIBE, ID)]),
    Case(74, {}, [(O.DESCRIBE_CONFIGS, CLUSTER)]),
    Case(75, {"topics": [{"name": "events"}], "response_partition_limit": 9}, [(O.DESCRIBE, TOPIC)]),
]


HIDING = {16: "groups", 60: "cluster_authorized_operations", 66: "transaction_states"}
"""Responses without errors, which only leave out what the client may not see: tests below."""


OPEN = {38, 39, 40, 41} | {17, 18, 36, 71, 72}
"""Tokens of the client itself (for those of others: test_delegation_tokens.py), ApiVersions, the login and telemetry."""


CASES += [
    Case(key, *case)
    for key in sorted(SERVED_APIS.keys() - {case.key for case in CASES} - HIDING.keys() - OPEN)
    for case in importlib.import_module(f"tests.unit.handlers.test_{ApiKey(key).name.lower()}").RIGHTS
]


def message(key: int, kind: str) -> Any:
    return getattr(SERVED_APIS[key], kind.lower())


def build(structure: Any, values: dict[str, Any]) -> Any:
    """A generated message from nested dictionaries."""
    module = importlib.import_module(structure.__module__)
    made = {}
    for name, value in values.items():
        if name not in structure.__slots__:
            continue  # such as the id of a topic, which only some requests have
        nested = re.search(r"list\[(\w+)\]", str(structure.__annotations__[name]))
        inner = getattr(module, nested[1], None) if nested else None
        made[name] = [build(inner, one) for one in value] if value and isinstance(value[0] if isinstance(value, list) else 0, dict) else value
    return structure(**made)


async def ask(world: GroupWorld, key: int, body: dict[str, Any], version: int, user: str = "ann") -> Any:
    return await world.client(user).acall(build(message(key, "Request"), body), message(key, "Response"), version)
