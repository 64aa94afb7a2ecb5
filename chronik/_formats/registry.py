"""HTTP client of a schema registry, Chronik's or any other. It asks the first address that responds."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterable, Mapping
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import quote, urlencode

from chronik._base.tls import tls_context
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.connection.race import AllFailedError, race
from chronik._kafka.client.errors import Cause, ClientError, UnknownResultError, UnreachableError
from chronik._values.address import Address


class RegistryRefusedError(ClientError):
    """`status` is that of HTTP."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class RegistryClient:
    """`path` begins that of each request. An address without a scheme uses TLS if `access` has it."""

    def __init__(self, addresses: Iterable[Address], path: str, timeout_s: float, access: Access) -> None:
        self._addresses = list(addresses)
        self._path = path
        self._timeout_s = timeout_s
        self._tls = access.tls
        self._headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
        if login := access.login:
            basic = b64encode(f"{login.user}:{login.password}".encode()).decode()
            self._headers["Authorization"] = f"Bearer {login.password}" if login.mechanism == "OAUTHBEARER" else f"Basic {basic}"

    def ask(self, method: str, segments: Iterable[object], query: Mapping[str, str], body: Mapping[str, Any] | None = None) -> Any:
        """Segments that are None are left out. Raises RegistryRefusedError, and UnreachableError without an answer."""
        path = self._path + "".join("/" + quote(str(one), safe="", errors="surrogateescape") for one in segments if one is not None)
        target = f"{path}?{urlencode(query)}".rstrip("?")
        if len(self._addresses) > 1:
            self._put_responsive_first()
        reasons = []
        for address in tuple(self._addresses):
            sent = False
            try:
                with closing(self._connection(address)) as connection:
                    connection.connect()
                    sent = True
                    connection.request(method, target, None if body is None else json.dumps(body), self._headers)
                    response = connection.getresponse()
                    return _checked(response.status, response.read())
            except (OSError, HTTPException, ValueError) as error:
                if sent and method == "DELETE":  # everything else may be repeated
                    raise UnknownResultError(f"{address} gave no valid response: {error}. The change may have been made") from error
                reasons.append(f"{address}: {error}")
                self._addresses.append(self._addresses.pop(0))
        raise _unreachable("; ".join(reasons))

    def _put_responsive_first(self) -> None:
        """Race a request that changes nothing, so that a change goes to one address at a time."""
        attempts = [((one.host, one.port), partial(self._greet, one)) for one in self._addresses]
        try:
            _, first = race(attempts, (OSError, HTTPException, ValueError))
        except AllFailedError as error:
            raise _unreachable(str(error)) from None
        self._addresses = sorted(self._addresses, key=lambda other: other != first)

    def _greet(self, address: Address) -> Address:
        with closing(self._connection(address)) as connection:
            connection.request("GET", f"{self._path}/", headers=self._headers)
            connection.getresponse().read()
        return address

    def _connection(self, address: Address) -> HTTPConnection:
        if address.scheme == "https" or (self._tls and not address.scheme):
            return HTTPSConnection(address.host, address.port, timeout=self._timeout_s, context=self._tls or tls_context())
        return HTTPConnection(address.host, address.port, timeout=self._timeout_s)


def _unreachable(reasons: str) -> UnreachableError:
    return UnreachableError(f"no schema registry can be reached ({reasons})", Cause.NO_REGISTRY)


def _checked(status: int, body: bytes) -> Any:
    try:
        data = json.loads(body)
        if status >= 300:
            raise RegistryRefusedError(status, f"{data['message']} (error {data['error_code']})")
    except ValueError, LookupError, TypeError:
        raise ValueError(f"its answer, with status {status}, is not that of a schema registry") from None
    return data
