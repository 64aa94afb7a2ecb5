"""AlterUserScramCredentials (key 51), version 0: set and remove the passwords of users (KIP-554).

The client sends a salted password. Only the keys made from it are stored, which cannot be turned back (RFC 5802). Any broker accepts the request and
forwards it to the controller.
"""

from __future__ import annotations

from broker.metadata.records import CredentialChanged
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
    ScramCredentialUpsertion,
)
from chronik._kafka.security.acls import Operation
from chronik._kafka.security.credentials import SHA_256, SHA_512, credential_of

TIMEOUT_MS = 30_000
CHANGES_MAX = 1_000
"""Their keys take 20 ms."""
MECHANISM_NAMES = {1: SHA_256, 2: SHA_512}


async def handle(services: Services, request: Request, body: AlterUserScramCredentialsRequest) -> AlterUserScramCredentialsResponse:
    if len(body.deletions) + len(body.upsertions) > CHANGES_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"At most {CHANGES_MAX} credentials can be changed at once; send several requests.")
    changes = [CredentialChanged(one.name, MECHANISM_NAMES.get(one.mechanism, "")) for one in body.deletions]
    changes += [_upsertion(one) for one in body.upsertions]
    items = await services.broker.controller.alter_credentials(changes, TIMEOUT_MS)
    return AlterUserScramCredentialsResponse(
        results=[AlterUserScramCredentialsResult(user=item.name, error_code=item.error, error_message=item.message) for item in items]
    )


def _upsertion(one: ScramCredentialUpsertion) -> CredentialChanged:
    mechanism = MECHANISM_NAMES.get(one.mechanism, "")
    credential = credential_of(mechanism, bytes(one.salted_password), bytes(one.salt), one.iterations) if mechanism else None
    return CredentialChanged(one.name, mechanism, credential)


def on_error(body: AlterUserScramCredentialsRequest, code: int, message: str) -> AlterUserScramCredentialsResponse:
    users = dict.fromkeys([*(one.name for one in body.deletions), *(one.name for one in body.upsertions)])
    text = message or ErrorCode(code).name
    return AlterUserScramCredentialsResponse(
        results=[AlterUserScramCredentialsResult(user=user, error_code=code, error_message=text) for user in users]
    )


API = Api(
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    versions=(0, 0),
    rights=on_cluster(Operation.ALTER),
    handler=returning(handle),
    on_error=on_error,
)
