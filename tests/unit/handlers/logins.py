"""A world with users, and the steps of a login."""

from __future__ import annotations

from collections.abc import Mapping

from chronik._kafka.client.connection.login import Login, ScramClient, plain_token
from chronik._kafka.protocol._generated.describe_cluster import DescribeClusterRequest
from chronik._kafka.protocol._generated.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from chronik._kafka.protocol._generated.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from chronik._kafka.security.credentials import PLAIN, SHA_256, SHA_512, new_credential
from tests.unit.handlers.fakes import Client, World

ANN = {SHA_256: new_credential(SHA_256, "secret", b"salt"), SHA_512: new_credential(SHA_512, "secret", b"salt")}
REQUIRED = {"sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512", "connection.failed.authentication.delay.ms": "0"}


def world(settings: Mapping[str, str] = REQUIRED) -> World:
    world = World(settings)
    world.broker.change_image(users={"ann": ANN, "bob": ANN})
    return world


def handshake(client: Client, mechanism: str, version: int = 1) -> SaslHandshakeResponse:
    found: SaslHandshakeResponse = client.call(SaslHandshakeRequest(mechanism=mechanism), SaslHandshakeResponse, version)
    return found


async def authenticate(client: Client, token: bytes, version: int = 2) -> SaslAuthenticateResponse:
    found: SaslAuthenticateResponse = await client.acall(SaslAuthenticateRequest(auth_bytes=token), SaslAuthenticateResponse, version)
    return found


async def log_in(client: Client, login: Login) -> SaslAuthenticateResponse:
    assert handshake(client, login.mechanism).error_code == 0
    if login.mechanism == PLAIN:
        return await authenticate(client, plain_token(login))
    scram = ScramClient(login)
    answer = await authenticate(client, scram.last((await authenticate(client, scram.first())).auth_bytes))
    if not answer.error_code:
        scram.check(answer.auth_bytes)
    return answer


def works(client: Client) -> bool:
    """Whether an ordinary request gets a response. Otherwise the connection is closed."""
    client.send(60, 0, DescribeClusterRequest().encode(0))
    return bool(client.answers()) and not client.transport.closing
