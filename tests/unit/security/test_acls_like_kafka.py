"""The rule of the ACLs against the answers of Apache Kafka 4.3.0 to random ACLs (`tests/golden/acls/`).

Each case has the ACLs that existed, and what Kafka then told User:ann at 127.0.0.1: the operations that she may do with topics, a group and the
cluster, as sums of bits, 0 = hidden; and whether she got a producer id without a transactional id.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from broker.security.acls import CLUSTER_NAME, AclKey, Rights, Rules
from broker.serving.permissions import allowed_operations
from chronik._kafka.security.acls import Acl, Operation, Resource

CASES: list[dict[str, Any]] = json.loads((Path(__file__).parents[2] / "golden" / "acls" / "kafka-4.3.json").read_text())


def rights_with(acls: list[list[Any]]) -> Rights:
    found: dict[AclKey, tuple[Acl, ...]] = {}
    for acl in (Acl(*fields) for fields in acls):
        key = (acl.resource, acl.pattern, acl.name)
        found[key] = (*found.get(key, ()), acl)
    return Rights(Rules(found), "ann", "127.0.0.1")


def shown(rights: Rights, resource: Resource, name: str) -> int:
    return allowed_operations(rights, resource, name) if rights.may(Operation.DESCRIBE, resource, name) else 0


@pytest.mark.parametrize("number", range(len(CASES)))
def test_the_answers_are_those_of_kafka(number: int) -> None:
    case = CASES[number]
    rights = rights_with(case["acls"])
    assert {name: shown(rights, Resource.TOPIC, name) for name in case["topics"]} == case["topics"]
    assert shown(rights, Resource.GROUP, "g1") == case["group"]
    assert shown(rights, Resource.CLUSTER, CLUSTER_NAME) == case["cluster"]
    may_produce = rights.may(Operation.IDEMPOTENT_WRITE, Resource.CLUSTER) or rights.may_somewhere(Operation.WRITE, Resource.TOPIC)
    assert may_produce == case["producer"]
