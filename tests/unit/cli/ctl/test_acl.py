"""The ACLs that the flags of `chronik acl` mean."""

from __future__ import annotations

from typing import Any

import pytest

from chronik._kafka.security.acls import Operation, Pattern, Permission, Resource
from cli.ctl.acl import _acls
from cli.ctl.exits import CommandError

NOBODY = {"producer": False, "consumer": False}


def made(names: dict[str, list[str]], operations: list[str] | None = None, prefix: bool = False, deny: bool = False, **roles: bool) -> set[Any]:
    acls = _acls("ann", dict(names), prefix, operations, NOBODY | roles, deny, "*")
    assert {(acl.principal, acl.host) for acl in acls} == {("User:ann", "*")}
    return {(acl.resource, acl.name, acl.operation, acl.pattern, acl.permission) for acl in acls}


def allowed(resource: Resource, name: str, *operations: Operation) -> set[Any]:
    return {(resource, name, operation, Pattern.LITERAL, Permission.ALLOW) for operation in operations}


def test_a_producer_gets_what_kafka_acls_gives_it() -> None:
    topic = allowed(Resource.TOPIC, "t", Operation.WRITE, Operation.DESCRIBE, Operation.CREATE)
    assert made({"topic": ["t"]}, producer=True) == topic
    with_id = made({"topic": ["t"], "transactional-id": ["x"]}, producer=True)
    assert with_id == topic | allowed(Resource.TRANSACTIONAL_ID, "x", Operation.WRITE, Operation.DESCRIBE)


def test_a_consumer_gets_what_kafka_acls_gives_it() -> None:
    found = made({"topic": ["t", "u"], "group": ["g"]}, consumer=True)
    topics = allowed(Resource.TOPIC, "t", Operation.READ, Operation.DESCRIBE) | allowed(Resource.TOPIC, "u", Operation.READ, Operation.DESCRIBE)
    assert found == topics | allowed(Resource.GROUP, "g", Operation.READ)


def test_single_operations_are_allowed_or_denied() -> None:
    assert made({"cluster": ["kafka-cluster"]}, ["alter-configs"]) == allowed(Resource.CLUSTER, "kafka-cluster", Operation.ALTER_CONFIGS)
    assert made({"topic": ["t-"]}, ["ALL"], prefix=True, deny=True) == {(Resource.TOPIC, "t-", Operation.ALL, Pattern.PREFIXED, Permission.DENY)}


@pytest.mark.parametrize(
    ("names", "flags", "text"),
    [
        ({}, {"operations": ["read"]}, "no resource is given"),
        ({"topic": ["t"]}, {}, "add --producer, --consumer or --operation"),
        ({"topic": ["t"]}, {"operations": ["reed"]}, "there is no operation 'reed'"),
        ({"group": ["g"]}, {"consumer": True}, "need --topic"),
        ({"topic": ["t"]}, {"consumer": True}, "--consumer needs --group"),
        ({"topic": ["t"], "group": ["g"]}, {"producer": True}, "--group is not needed"),
        ({"cluster": ["kafka-cluster"]}, {"operations": ["all"], "prefix": True}, "--prefix cannot be combined"),
    ],
)
def test_flags_that_mean_nothing_are_refused(names: dict[str, list[str]], flags: dict[str, Any], text: str) -> None:
    with pytest.raises(CommandError, match=text):
        made(names, **flags)
