"""ACLs in `__meta`, and the settings that switch them on."""

from __future__ import annotations

from typing import Any

import pytest

from broker.metadata.levels import ACLS, CREDENTIALS
from broker.metadata.operations.acls import ACLS_MAX, acls_are_enforced
from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.operations.operations import AlterCredentials, ConfigChange, CreateAcls, DeleteAcls, RegisterBroker, SetConfigs
from broker.metadata.records import CredentialChanged
from chronik._kafka.errors import ErrorCode
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource
from chronik._kafka.security.credentials import SHA_512, Credential
from tests.unit.metadata.acls import READ, acl
from tests.unit.metadata.support import Replica, leading

ALL = AclFilter(Resource.ANY, None, Pattern.ANY, None, None, Operation.ANY, Permission.ANY)


def create(replica: Replica, *acls: Acl) -> list[int]:
    return [item.error for item in replica.run(CreateAcls(acls)).items]


def test_acls_are_created_found_and_deleted() -> None:
    replica = leading()
    write, other = acl(operation=Operation.WRITE), acl(name="u")
    assert create(replica, READ, write, other, READ) == [0, 0, 0, 0]
    version = replica.machine.image.version
    assert create(replica, write) == [0]
    assert replica.machine.image.version == version, "nothing is written for an ACL that exists"
    assert replica.machine.image.acls == {(2, 3, "t"): (READ, write), (2, 3, "u"): (other,)}
    restored = MetadataMachine()
    restored.install(replica.machine.applied_index, replica.machine.snapshot())
    assert restored.image.acls == replica.machine.image.acls
    reads = AclFilter(Resource.ANY, None, Pattern.ANY, None, None, Operation.READ, Permission.ANY)
    deleted = replica.run(DeleteAcls((reads, AclFilter(2, "t", 3, None, None, 1, 1), AclFilter(2, "x", 3, None, None, 1, 1))))
    assert [set(item.acls) for item in deleted.items] == [{READ, other}, {READ, write}, set()]
    assert replica.machine.image.acls == {}


@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        ({"resource": 1}, "Invalid resourceType 1"),
        ({"resource": 99}, "Invalid resourceType 99"),
        ({"pattern": Pattern.MATCH}, "Invalid patternType 2"),
        ({"operation": Operation.ANY}, "Invalid operation 1"),
        ({"permission": Permission.ANY}, "Invalid permissionType 1"),
        ({"name": ""}, "should not be empty"),
        ({"resource": Resource.CLUSTER}, "kafka-cluster"),
        ({"principal": "ann"}, "must be User:name"),
        ({"principal": "Group:x"}, "must be User:name"),
        ({"host": ""}, "must be an IP address"),
        ({"name": "n" * 256}, "at most 255"),
        ({"principal": "User:" + "n" * 256}, "at most 255"),
        ({"host": "n" * 256}, "at most 255"),
    ],
)
def test_impossible_acls_are_refused_and_the_others_created(wrong: dict[str, Any], text: str) -> None:
    replica = leading()
    first, second = replica.run(CreateAcls((acl(**wrong), READ))).items
    assert (first.error, text in (first.message or "")) == (ErrorCode.INVALID_REQUEST, True)
    assert second.error == 0
    assert replica.machine.image.acls == {(2, 3, "t"): (READ,)}


def test_the_number_of_acls_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    assert ACLS_MAX >= 100_000
    monkeypatch.setattr("broker.metadata.operations.acls.ACLS_MAX", 2)
    replica = leading()
    assert create(replica, READ, acl(name="u"), acl(name="v"), READ) == [0, 0, ErrorCode.POLICY_VIOLATION, 0]
    assert create(replica, acl(name="v")) == [ErrorCode.POLICY_VIOLATION]
    replica.run(DeleteAcls((ALL,)))
    assert create(replica, acl(name="v")) == [0]


def add_user(replica: Replica, name: str) -> None:
    credential = Credential(4096, b"s", b"1" * 64, b"2" * 64)
    assert replica.run(AlterCredentials((CredentialChanged(name, SHA_512, credential),))).items[0].error == 0


def configure(replica: Replica, broker: str = "", **changes: str | None) -> tuple[int, str]:
    names = {"authorizer": "authorizer.class.name", "super_users": "super.users", "is_open": "allow.everyone.if.no.acl.found"}
    result = replica.run(SetConfigs(4, broker, tuple(ConfigChange(names[key], value, int(value is None)) for key, value in changes.items())))
    return result.error, result.message


def test_acls_are_enforced_only_if_somebody_can_manage_them() -> None:
    replica = leading()
    standard = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    assert configure(replica, authorizer=standard)[0] == ErrorCode.INVALID_CONFIG
    error, text = configure(replica, authorizer=standard, super_users="User:admin")
    assert (error, "names no existing user" in text) == (ErrorCode.INVALID_CONFIG, True)
    add_user(replica, "admin")
    assert configure(replica, authorizer="com.example.Mine", super_users="User:admin")[0] == ErrorCode.INVALID_CONFIG
    assert not acls_are_enforced(replica.machine.image)
    assert configure(replica, authorizer="StandardAuthorizer", super_users="User:other; User:admin") == (0, "")
    assert acls_are_enforced(replica.machine.image)
    assert configure(replica, super_users=None)[0] == ErrorCode.INVALID_CONFIG, "nobody would be left"
    assert configure(replica, is_open="true") == (0, "")
    assert configure(replica, authorizer=None, super_users=None) == (0, "")
    assert not acls_are_enforced(replica.machine.image)


def test_the_settings_belong_to_the_cluster() -> None:
    replica = leading()
    add_user(replica, "admin")
    error, text = configure(replica, "1", authorizer="StandardAuthorizer", super_users="User:admin")
    assert (error, "belongs to the cluster" in text) == (ErrorCode.INVALID_CONFIG, True)
    assert not acls_are_enforced(replica.machine.image)


def test_nothing_is_enforced_or_written_before_all_nodes_know_acls() -> None:
    replica = Replica()
    replica.lead()
    for node, level in ((1, ACLS), (2, CREDENTIALS)):
        replica.run(RegisterBroker(node, "h", 9092, f"h{node}:9093", f"d{node}", feature_level=level))
    add_user(replica, "admin")
    assert replica.run(CreateAcls((READ,))).error == ErrorCode.UNSUPPORTED_VERSION
    error, text = configure(replica, authorizer="StandardAuthorizer", super_users="User:admin")
    assert (error, "Node 2 runs an older version" in text) == (ErrorCode.UNSUPPORTED_VERSION, True)
    assert replica.machine.image.feature_level == CREDENTIALS, "the older version still works"
    replica.run(RegisterBroker(2, "h", 9092, "h2:9093", "d2", feature_level=ACLS))
    assert configure(replica, authorizer="StandardAuthorizer", super_users="User:admin") == (0, "")
    assert replica.machine.image.feature_level == ACLS, "an older node could join, and would let everybody do everything"
