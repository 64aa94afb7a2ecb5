"""Users and their credentials in `__meta`."""

from __future__ import annotations

import pytest

from broker.metadata.builder import image_records
from broker.metadata.levels import CREDENTIALS, TASKS
from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.operations.operations import AlterCredentials, ConfigChange, RegisterBroker, SetConfigs
from broker.metadata.operations.users import USERS_MAX
from broker.metadata.records import CredentialChanged
from chronik._kafka.errors import ErrorCode
from chronik._kafka.security.credentials import SHA_256, SHA_512, Credential
from tests.unit.metadata.support import Replica, leading


def credential(mechanism: str = SHA_256, iterations: int = 4096, salt: bytes = b"s") -> Credential:
    size = 32 if mechanism == SHA_256 else 64
    return Credential(iterations, salt, b"1" * size, b"2" * size)


def change(replica: Replica, *changes: tuple[str, str, Credential | None]) -> list[int]:
    result = replica.run(AlterCredentials(tuple(CredentialChanged(*one) for one in changes)))
    assert result.error == 0
    return [item.error for item in result.items]


def test_credentials_are_set_replaced_and_removed() -> None:
    replica = leading()
    one, other, newer = credential(), credential(SHA_512), credential(salt=b"new")
    assert change(replica, ("ann", SHA_256, one), ("bob", SHA_256, one), ("ann", SHA_512, other)) == [0, 0]
    assert replica.machine.image.users == {"ann": {SHA_256: one, SHA_512: other}, "bob": {SHA_256: one}}
    assert change(replica, ("ann", SHA_256, newer), ("bob", SHA_256, None)) == [0, 0]
    assert list(replica.machine.image.users) == ["ann"]
    assert list(replica.machine.image.users["ann"].items()) == [(SHA_512, other), (SHA_256, newer)], "the newest is the last"
    restored = MetadataMachine()
    restored.install(replica.machine.applied_index, replica.machine.snapshot())
    assert restored.image.users == replica.machine.image.users
    assert list(restored.image.users["ann"]) == [SHA_512, SHA_256]


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ([("", SHA_256, credential())], ErrorCode.UNACCEPTABLE_CREDENTIAL),
        ([("ann", SHA_256, credential(iterations=4095))], ErrorCode.UNACCEPTABLE_CREDENTIAL),
        ([("ann", SHA_256, credential(iterations=16385))], ErrorCode.UNACCEPTABLE_CREDENTIAL),
        ([("ann", SHA_512, credential())], ErrorCode.UNACCEPTABLE_CREDENTIAL),
        ([("a" * 256, SHA_256, credential())], ErrorCode.UNACCEPTABLE_CREDENTIAL),
        ([("ann", "", credential())], ErrorCode.UNSUPPORTED_SASL_MECHANISM),
        ([("ann", SHA_256, None)], ErrorCode.RESOURCE_NOT_FOUND),
        ([("ann", SHA_256, credential()), ("ann", SHA_256, None)], ErrorCode.DUPLICATE_RESOURCE),
        ([("ann", SHA_256, credential()), ("ann", SHA_512, None)], ErrorCode.RESOURCE_NOT_FOUND),
    ],
)
def test_impossible_changes_are_refused(changes: list[tuple[str, str, Credential | None]], error: ErrorCode) -> None:
    replica = leading()
    assert change(replica, *changes, ("bob", SHA_256, credential())) == [error, 0]
    assert list(replica.machine.image.users) == ["bob"], "the changes of one user are made together or not at all"


def test_the_number_of_users_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    assert USERS_MAX >= 10_000
    monkeypatch.setattr("broker.metadata.operations.users.USERS_MAX", 1)
    replica = leading()
    assert change(replica, ("ann", SHA_256, credential()), ("bob", SHA_256, credential())) == [0, ErrorCode.POLICY_VIOLATION]
    assert change(replica, ("ann", SHA_256, credential())) == [0], "a known user can always be changed"


def test_no_user_is_written_before_all_nodes_can_read_it() -> None:
    replica = Replica()
    replica.lead()
    for node, level in ((1, CREDENTIALS), (2, TASKS)):
        replica.run(RegisterBroker(node, "h", 9092, f"h{node}:9093", f"d{node}", feature_level=level))
    assert change(replica, ("ann", SHA_256, credential())) == [ErrorCode.UNSUPPORTED_VERSION]
    assert (replica.machine.image.users, replica.machine.image.feature_level) == ({}, 0), "the older version still works"
    replica.run(RegisterBroker(2, "h", 9092, "h2:9093", "d2", feature_level=CREDENTIALS))
    assert change(replica, ("ann", SHA_256, credential())) == [0]
    assert replica.machine.image.feature_level == CREDENTIALS


def test_a_login_is_not_required_before_there_is_a_user() -> None:
    replica = leading()
    required = SetConfigs(4, "", (ConfigChange("sasl.enabled.mechanisms", SHA_512),))
    refused = replica.run(required)
    assert (refused.error, "Create one first" in refused.message) == (ErrorCode.INVALID_CONFIG, True)
    change(replica, ("ann", SHA_256, credential()))
    assert replica.run(required).error == 0


def test_neither_image_nor_records_show_keys() -> None:
    replica = leading()
    change(replica, ("ann", SHA_256, credential()))
    image = replica.machine.image
    assert "111" not in f"{image} {list(image_records(image))} {AlterCredentials((CredentialChanged('ann', SHA_256, credential()),))}"
