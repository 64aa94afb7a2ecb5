"""DescribeUserScramCredentials (key 50), version 0: list users with their mechanisms and iterations, without any secret (KIP-554)."""

from __future__ import annotations

from collections import Counter
from functools import partial

from broker.handlers.alter_user_scram_credentials import MECHANISM_NAMES
from broker.io.steps import Steps, in_steps
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.long_responses import Build
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_user_scram_credentials import (
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)
from chronik._kafka.security.acls import Operation
from chronik._kafka.security.credentials import Credentials

_NUMBERS = {name: number for number, name in MECHANISM_NAMES.items()}


def handle(services: Services, request: Request, body: DescribeUserScramCredentialsRequest) -> Build:
    return partial(_build, services, body)


def _build(services: Services, body: DescribeUserScramCredentialsRequest) -> Steps[DescribeUserScramCredentialsResponse]:
    users = services.broker.image.users
    names = [one.name for one in body.users or ()] or sorted(users)
    results = yield from in_steps((_describe(users, name, count > 1) for name, count in Counter(names).items()), 2)
    return DescribeUserScramCredentialsResponse(error_message=None, results=results)


def _describe(users: Credentials, name: str, twice: bool) -> DescribeUserScramCredentialsResult:
    if twice:
        text = f"Cannot describe SCRAM credentials for the same user twice in a single request: {name}"
        return DescribeUserScramCredentialsResult(user=name, error_code=ErrorCode.DUPLICATE_RESOURCE, error_message=text)
    if name not in users:
        text = f"Attempt to describe a user credential that does not exist: {name}"
        return DescribeUserScramCredentialsResult(user=name, error_code=ErrorCode.RESOURCE_NOT_FOUND, error_message=text)
    infos = [CredentialInfo(mechanism=_NUMBERS[mechanism], iterations=one.iterations) for mechanism, one in sorted(users[name].items())]
    return DescribeUserScramCredentialsResult(user=name, error_message=None, credential_infos=infos)


def on_error(body: DescribeUserScramCredentialsRequest, code: int, message: str) -> DescribeUserScramCredentialsResponse:
    """Set the error for each user, because librdkafka (2.16) crashes if the response itself has one. Without names, the user is ""."""
    names = dict.fromkeys([one.name for one in body.users or ()] or [""])
    results = [DescribeUserScramCredentialsResult(user=name, error_code=code, error_message=message or None) for name in names]
    return DescribeUserScramCredentialsResponse(error_message=None, results=results)


API = Api(
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    versions=(0, 0),
    rights=on_cluster(Operation.DESCRIBE),
    handler=returning(handle),
    on_error=on_error,
)
