"""Users with SCRAM passwords, over the Kafka protocol."""

from __future__ import annotations

import secrets
from collections.abc import Collection

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import check
from chronik._kafka.protocol._generated import alter_user_scram_credentials as alter
from chronik._kafka.protocol._generated.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
)
from chronik._kafka.security.credentials import ITERATIONS, SALT_BYTES, SHA_256, SHA_512, salted_password
from chronik._kafka.security.rights import on_cluster

_MECHANISMS = {1: SHA_256, 2: SHA_512}


def find(client: Client) -> dict[str, list[str]]:
    """The mechanisms of each user."""
    found = client.retry(lambda: client.any().ask(DescribeUserScramCredentialsRequest(users=None), DescribeUserScramCredentialsResponse))
    check(found.error_code, "list users", found.error_message, client.access.needs(on_cluster("describe")))
    for one in found.results:
        check(one.error_code, "list users", one.error_message, client.access.needs(on_cluster("describe")))
    return {one.user: [_MECHANISMS[info.mechanism] for info in one.credential_infos] for one in found.results}


def set_password(client: Client, name: str, password: str, mechanisms: Collection[str] = (SHA_256, SHA_512), iterations: int = ITERATIONS) -> None:
    """Creates the user if needed. A request may name a user only once, so each mechanism has its own."""
    for code, mechanism in _MECHANISMS.items():
        if mechanism not in mechanisms:
            continue
        salt = secrets.token_bytes(SALT_BYTES)
        salted = salted_password(mechanism, password, salt, iterations)
        new = alter.ScramCredentialUpsertion(name=name, mechanism=code, iterations=iterations, salt=salt, salted_password=salted)
        _change(client, alter.AlterUserScramCredentialsRequest(upsertions=[new]))


def delete(client: Client, name: str) -> None:
    known = find(client).get(name, [])
    for code, mechanism in _MECHANISMS.items():
        if mechanism in known:
            _change(client, alter.AlterUserScramCredentialsRequest(deletions=[alter.ScramCredentialDeletion(name=name, mechanism=code)]))


def _change(client: Client, request: alter.AlterUserScramCredentialsRequest) -> None:
    def attempt() -> None:
        for result in client.any().ask(request, alter.AlterUserScramCredentialsResponse).results:
            check(result.error_code, f"change user {result.user}", result.error_message, client.access.needs(on_cluster("alter")))

    client.retry(attempt, repeatable=False)
