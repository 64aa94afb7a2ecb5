"""Client of a schema registry, Chronik's or any other. It asks the first address that accepts a connection."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from chronik._kafka.client.login import Access
from chronik._kafka.client.values.address import Address
from cli.ctl.contexts import http_addresses, path_of
from cli.ctl.exits import CommandError, Exit
from gateway.registry.errors import RegistryError
from gateway.registry.formats.parsing import Parser
from gateway.registry.schema import LATEST, Schema, without_nulls
from wal.system import tls_context


class Registry:
    """Also a `codec.Source`. An address without a scheme uses TLS if `access` has it."""

    def __init__(self, addresses: str, timeout_s: float, access: Access) -> None:
        self.parser = Parser(lambda subject, version: self._schema("subjects", subject, "versions", version, deleted=True))
        self._addresses = http_addresses(addresses, "registry")
        self._path = path_of(addresses)
        self._timeout_s = timeout_s
        self._tls = access.tls
        self._headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
        if login := access.login:
            basic = b64encode(f"{login.user}:{login.password}".encode()).decode()
            self._headers["Authorization"] = f"Bearer {login.password}" if login.mechanism == "OAUTHBEARER" else f"Basic {basic}"

    def ask(self, method: str, *segments: object, body: Mapping[str, Any] | None = None, **flags: bool) -> Any:
        """Segments that are None are left out. Raises RegistryError for a refusal, CommandError without an answer."""
        path = self._path + "".join("/" + quote(str(one), safe="", errors="surrogateescape") for one in segments if one is not None)
        query = urlencode({name: "true" for name, value in flags.items() if value})
        reasons = []
        for address in tuple(self._addresses):
            sent = False
            try:
                with closing(self._connection(address)) as connection:
                    connection.connect()
                    sent = True
                    connection.request(method, f"{path}?{query}".rstrip("?"), None if body is None else json.dumps(body), self._headers)
                    response = connection.getresponse()
                    return _checked(response.status, response.read())
            except (OSError, HTTPException, ValueError) as error:
                if sent and method == "DELETE":  # everything else may be repeated
                    raise CommandError(Exit.UNREACHABLE, f"{address} gave no valid response: {error}. The change may have been made") from error
                reasons.append(f"{address}: {error}")
                self._addresses.append(self._addresses.pop(0))
        advice = "name one with --registry; a node needs schema_registry_port"
        raise CommandError(Exit.UNREACHABLE, f"no schema registry can be reached ({'; '.join(reasons)}); {advice}")

    def _connection(self, address: Address) -> HTTPConnection:
        if address.scheme == "https" or (self._tls and not address.scheme):
            return HTTPSConnection(address.host, address.port, timeout=self._timeout_s, context=self._tls or tls_context())
        return HTTPConnection(address.host, address.port, timeout=self._timeout_s)

    def by_id(self, schema_id: int) -> Schema:
        return msgspec.structs.replace(self._schema("schemas", "ids", schema_id), id=schema_id)

    def by_guid(self, guid: str) -> Schema:
        return self._schema("schemas", "guids", guid)

    def version(self, subject: str, version: int) -> Schema:
        return self._schema("subjects", subject, "versions", "latest" if version == LATEST else version)

    def _schema(self, *segments: object, deleted: bool = False) -> Schema:
        try:
            return msgspec.convert(without_nulls(self.ask("GET", *segments, deleted=deleted)), Schema)
        except (msgspec.ValidationError, AttributeError) as error:
            raise CommandError(Exit.FAILED, f"the registry's answer is not a schema: {error}") from error


def _checked(status: int, body: bytes) -> Any:
    try:
        data = json.loads(body)
        if status >= 300:
            raise RegistryError(status, f"{data['message']} (error {data['error_code']})")
    except (ValueError, LookupError, TypeError):
        raise ValueError(f"its answer, with status {status}, is not that of a schema registry") from None
    return data
