"""AlterUserScramCredentials (key 51) and DescribeUserScramCredentials (key 50)."""

from __future__ import annotations

from typing import Any

from broker.handlers import describe_user_scram_credentials
from broker.handlers.alter_user_scram_credentials import CHANGES_MAX
from broker.io.steps import advance
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.metadata.operations.operations import AlterCredentials
from broker.metadata.records import CredentialChanged
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from chronik._kafka.protocol._generated.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    UserName,
)
from chronik._kafka.security.credentials import SHA_256, SHA_512, is_password, new_credential, salted_password
from tests.unit.handlers.fakes import World


def upsertion(user: str, number: int = 1, iterations: int = 4096) -> ScramCredentialUpsertion:
    salted = salted_password(SHA_256 if number == 1 else SHA_512, "secret", b"salt", iterations)
    return ScramCredentialUpsertion(name=user, mechanism=number, iterations=iterations, salt=b"salt", salted_password=salted)


async def alter(world: World, **parts: Any) -> dict[str, int]:
    found = await world.client().acall(AlterUserScramCredentialsRequest(**parts), AlterUserScramCredentialsResponse, 0)
    return {one.user: one.error_code for one in found.results}


def describe(world: World, *names: str) -> dict[str, Any]:
    request = DescribeUserScramCredentialsRequest(users=[UserName(name=name) for name in names] or None)
    found = world.client().call(request, DescribeUserScramCredentialsResponse, 0)
    assert found.error_code == 0
    return {one.user: one.error_code or [(info.mechanism, info.iterations) for info in one.credential_infos] for one in found.results}


async def test_users_are_set_described_and_removed(world: World) -> None:
    upsertions = [upsertion("ann"), upsertion("ann", 2, 8192), upsertion("bob")]
    assert await alter(world, deletions=[], upsertions=upsertions) == {"ann": 0, "bob": 0}
    assert is_password(SHA_256, world.broker.image.users["ann"][SHA_256], "secret")
    assert is_password(SHA_512, world.broker.image.users["ann"][SHA_512], "secret")
    assert describe(world) == {"ann": [(1, 4096), (2, 8192)], "bob": [(1, 4096)]}
    deletions = [ScramCredentialDeletion(name="ann", mechanism=1), ScramCredentialDeletion(name="nobody", mechanism=1)]
    assert await alter(world, deletions=deletions, upsertions=[upsertion("x", 7)]) == {
        "ann": 0,
        "nobody": ErrorCode.RESOURCE_NOT_FOUND,
        "x": ErrorCode.UNSUPPORTED_SASL_MECHANISM,
    }
    assert describe(world, "ann", "nobody", "bob", "bob") == {
        "ann": [(2, 8192)],
        "nobody": ErrorCode.RESOURCE_NOT_FOUND,
        "bob": ErrorCode.DUPLICATE_RESOURCE,
    }


async def test_an_error_is_reported_for_each_user(world: World) -> None:
    world.broker.controller.error = KafkaError(ErrorCode.UNSUPPORTED_VERSION, "Node 2 runs an older version")
    assert await alter(world, deletions=[], upsertions=[upsertion("ann"), upsertion("bob")]) == dict.fromkeys(
        ("ann", "bob"), ErrorCode.UNSUPPORTED_VERSION
    )


async def test_the_work_grows_with_the_number_of_users_only(world: World) -> None:
    compared: list[int] = []

    class Name(str):
        __slots__ = ()
        __hash__ = str.__hash__

        def __eq__(self, other: object) -> bool:
            compared.append(1)
            return str.__eq__(self, other)

    names = [Name(number) for number in range(500)]
    world.broker.change_image(users={name: {SHA_256: new_credential(SHA_256, "x", b"s")} for name in names[:1]})
    request = DescribeUserScramCredentialsRequest(users=[UserName(name=name) for name in names])
    assert len(advance(describe_user_scram_credentials.handle(world.services, None, request)()).results) == 500  # type: ignore[arg-type, union-attr]
    draft = Draft(world.broker.image, ControllerPolicy())
    assert len(AlterCredentials(tuple(CredentialChanged(name, SHA_512) for name in names)).execute(draft).items) == 500
    assert len(compared) < 5_000


async def test_too_many_changes_are_refused_before_any_work(world: World) -> None:
    deletions = [ScramCredentialDeletion(name=str(number), mechanism=1) for number in range(CHANGES_MAX + 1)]
    assert set((await alter(world, deletions=deletions, upsertions=[])).values()) == {ErrorCode.INVALID_REQUEST}
