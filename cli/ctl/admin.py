"""Client of the admin API (HTTP and JSON). It asks the first node that responds, because every node returns the same view of the cluster."""

from __future__ import annotations

import json
import socket
import ssl
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from http.client import HTTPException
from typing import Any, NamedTuple

from admin_api import local_token
from chronik._base.address import join_address
from chronik._kafka.client.connection.race import HEAD_START_S, AllFailedError, race
from chronik._kafka.client.settings.addresses import http_addresses, path_of
from chronik._values.secret import read_token
from cli.ctl.exits import CommandError, Exit, explained, reading, usage
from cli.ctl.identity import Identity, Place, connection_to, read_identity

EXITS = {400: Exit.USAGE, 401: Exit.DENIED, 403: Exit.DENIED, 404: Exit.NOT_FOUND, 422: Exit.USAGE}
"""Exit codes by HTTP status. All other errors are FAILED."""
LIVE = "/health/live"
NAME_IT = "name the address at which you reach it with --admin"
PATIENCE_S = 2.0
"""After this time without a response, a GET also goes to the next node. That of LIVE does so sooner, because it costs a node nothing."""


class NotConnectedError(OSError):
    """Nothing was sent."""


class Reply(NamedTuple):
    status: int
    data: Any


Metrics = Mapping[str, Mapping[str, float]]
"""Values by name, then by labels as in `node="2"`; "" without labels."""


class Look(NamedTuple):
    """The metrics of one node at `at_s`. `error`: why there are none."""

    at_s: float
    metrics: Metrics
    error: str = ""


class Admin:
    """`addresses`: host:port,host:port. `token`: needed for changes, unless the local token of the node can be read.

    With https:// before an address, all nodes are asked with TLS. `access`, the flags for login and TLS, is used only then.
    `note`: of the node in this container (`cli.local_node`). The local token opens only that node, so the others are asked with TLS if it has TLS.

    A function in place of `addresses` finds them at the first request. Each port must then show the cluster that it has found.
    `before_change` gets this client before each change, and may raise CommandError.
    """

    def __init__(
        self,
        addresses: str | Callable[[float], Place],
        timeout_s: float,
        token: str | None = None,
        access: Mapping[str, str | None] = {},
        note: Mapping[str, str] = {},
        before_change: Callable[[Admin], None] = lambda _: None,
    ) -> None:
        self._before_change = before_change
        self._find = addresses if callable(addresses) else None
        self._nodes: list[tuple[str, int]] = []
        self._has_response = False
        self._access = access
        self._note = note
        self._tls: ssl.SSLContext | None = None
        self._basic = ""
        self._timeout_s = timeout_s
        self._token = token
        if isinstance(addresses, str):
            self._use(Place(addresses))

    def _use(self, place: Place) -> None:
        token = self._token
        with explained():
            given = http_addresses(place.addresses, "admin")
            path = path_of(place.addresses)
        if any(one.tls for one in given):
            from chronik._base.tls import tls_context
            from chronik._kafka.client.settings.cluster import ClusterSettings
            from cli.ctl.access import ask_password

            settings = ClusterSettings.of({"servers": "chroniks://", **self._access, "sasl_mechanism": None})
            with explained():
                self._tls = settings.tls() or tls_context()
                login = None if token else settings.login(ask_password)
            if login is not None and not login.user:  # a bearer token
                token = login.password
            elif login is not None and not login.delegated:
                self._basic = "Basic " + b64encode(f"{login.user}:{login.password}".encode(errors="surrogateescape")).decode()
        with reading("the token"):
            self._token = token and read_token(token)
        if self._token and max(self._token) > "\xff":
            raise usage("the token has a character that HTTP cannot carry, such as a typographic quote; copy it again")
        self._fingerprint = place.fingerprint
        self._loses_tls = place.loses_tls
        self._nodes = [(one.host, one.port) for one in given]
        self._paths = dict.fromkeys(self._nodes, path)

    @property
    def url(self) -> str:
        """Of the node that has responded last."""
        node = self._nodes[0]
        return f"{'https' if self._tls else 'http'}://{join_address(*node)}{self._paths.get(node, '')}"

    @property
    def host(self) -> str:
        """Of the node that has responded last."""
        return self._nodes[0][0]

    def for_node(self, member: Mapping[str, Any]) -> Admin:
        """A client that asks only one node. `member`: its element of /admin/cluster/members."""
        host, port = member["addr"].rpartition(":")[0], member["admin_port"]
        if "nodes_ca" in self._note and host.strip("[]") != self._note["own_host"]:
            access = {**self._access, "tls_ca": self._note["nodes_ca"] or self._access.get("tls_ca")}
            return Admin(f"https://{host}:{port}", self._timeout_s, self._token, access, before_change=self._before_change)
        try:
            socket.getaddrinfo(host.strip("[]"), port)
        except OSError:  # the name is known to containers only: look for their published ports
            for own_host, own_port in self._nodes:
                if own_port == port and _node_id(found := self._only(own_host, port)) == member["node_id"]:
                    return found
        return self._only(host, port)

    def one_node(self, node_id: int | None = None) -> Admin:
        """A client that asks only this node, or for None the first one that responds."""
        if node_id is None:
            self.ask(LIVE)
            return self._only(*self._nodes[0])
        return self.for_node(self._members(node_id)[0])

    def identity(self) -> Identity:
        """Return what a node that responds shows without a login. Raises CommandError."""
        self.ask(LIVE)
        try:
            return read_identity(*self._nodes[0], self._timeout_s, self._tls, self._paths.get(self._nodes[0], ""))
        except (OSError, HTTPException) as error:
            raise CommandError(Exit.UNREACHABLE, f"{self.url} gave no valid response: {error}") from error

    def registry(self) -> Place | None:
        """Return the schema registry of a node that responds. None if the node is older than 0.8.0. Raises CommandError if it has none."""
        shown = self.identity()
        if not shown.fingerprint:
            return None
        if not shown.registry_port:
            raise usage(f"the node at {self.url} has no schema registry; name one with --registry")
        return Place(f"{'https' if self._tls else 'http'}://{join_address(self.host, shown.registry_port)}", shown.fingerprint)

    def _only(self, host: str, port: int) -> Admin:
        one = copy(self)
        one._nodes = [(host.strip("[]"), port)]
        return one

    def _members(self, node_id: int | None) -> list[Mapping[str, Any]]:
        """All members of the cluster, or the one with this id."""
        found = [one for one in self.get("/admin/cluster/members") if node_id in (None, one["node_id"])]
        if not found:
            raise CommandError(Exit.NOT_FOUND, f"there is no node {node_id}; see `chronik nodes`")
        return found

    def ask(self, path: str, body: Mapping[str, Any] | None = None) -> Reply:
        """GET `path`, or POST `body`, and return the response whatever its status is. Raises CommandError if no node responds.

        A node that hangs accepts connections, and does not respond. So no node is waited for long while there are others.
        """
        if self._find is not None and not self._nodes:
            self._use(self._find(self._timeout_s))
        may_carry_secret = bool(self._token) or body is not None
        if may_carry_secret and self._loses_tls:
            advice = f"to send it a token or a change unencrypted, add --admin {self.url}"
            raise usage(f"the brokers have TLS, but their admin port has none; {advice}")
        needs_live_node = body is not None or not (self._has_response or path == LIVE)
        if needs_live_node and len(self._nodes) > 1:
            self.ask(LIVE)  # moves a node that responds to the front: a change is sent only once
        if body is not None:
            self._before_change(self)
            return self._change(path, body)
        attempts = [(node, partial(self._exchange, node, self._timeout_s, path)) for node in self._nodes]
        try:
            node, reply = race(attempts, (OSError, HTTPException, ValueError), head_start_s=HEAD_START_S if path == LIVE else PATIENCE_S)
        except AllFailedError as error:
            why = "; ".join(f"{host}:{port}: {self._reason(failure)}" for (host, port), failure in error.failures)
            if self._fingerprint:
                raise CommandError(Exit.UNREACHABLE, f"the admin port that the broker names cannot be used ({why}); {NAME_IT}") from None
            advice = "start the cluster, or name the admin port of a node with --admin"
            raise CommandError(Exit.UNREACHABLE, f"no node can be reached ({why}); {advice}") from None
        self._nodes = sorted(self._nodes, key=lambda other: other != node)  # ask it first from now on
        self._has_response = True
        return reply

    def _reason(self, error: Exception) -> str:
        if isinstance(error, TimeoutError):
            return f"no response within {self._timeout_s:g} s"
        return str(error) or type(error).__name__

    def _change(self, path: str, body: Mapping[str, Any]) -> Reply:
        node = host, port = self._nodes[0]
        try:
            return self._exchange(node, self._timeout_s, path, body)
        except NotConnectedError as error:
            if self._fingerprint:
                raise CommandError(
                    Exit.UNREACHABLE, f"the admin port that the broker names cannot be used ({host}:{port}: {error}); {NAME_IT}"
                ) from error
            why = f"{host}:{port} cannot be reached: {error}"
            raise CommandError(Exit.UNREACHABLE, f"{why}; start the node, or name the admin port of another one with --admin") from error
        except (OSError, HTTPException, ValueError) as error:
            why = f"{host}:{port} gave no valid response: {error or type(error).__name__}"
            raise CommandError(Exit.UNREACHABLE, f"{why}. The change may have been made") from error

    def _exchange(self, node: tuple[str, int], timeout_s: float, path: str, body: Mapping[str, Any] | None = None, token_file: str = "") -> Reply:
        """A refusal that names the file of a local token has changed nothing. Then the request is sent once more, with the proof."""
        target = self._paths.get(node, "") + path
        connection = connection_to(*node, timeout_s, self._tls, self._fingerprint)
        try:
            connection.connect()
        except ssl.SSLError as error:
            advice = "check --tls-ca and the host name" if isinstance(error, ssl.SSLCertVerificationError) else "has the node admin.tls_cert_file?"
            raise NotConnectedError(f"TLS failed: {getattr(error, 'verify_message', error.reason)}; {advice}") from error
        except OSError as error:
            raise NotConnectedError(error.strerror or str(error)) from error
        try:
            token = (token_file and local_token.proof_for(connection.sock, token_file)) or self._token
            headers = {"Accept": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
            if self._basic:
                headers["Authorization"] = self._basic
            if body is None:
                connection.request("GET", target, headers=headers)
            else:
                with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):  # a node refuses without reading the body
                    connection.request("POST", target, json.dumps(body), headers | {"Content-Type": "application/json"})
            response = connection.getresponse()
            if not token_file and not self._basic and response.status in (401, 503) and (named := response.getheader(local_token.HEADER)):
                return self._exchange(node, timeout_s, path, body, named)
            data = response.read()  # only now: the end of a refusal is lost if the node closes the connection first
            is_json = response.headers.get_content_type() == "application/json"
            return Reply(response.status, json.loads(data) if is_json else data.decode())
        finally:
            connection.close()

    def get(self, path: str) -> Any:
        """GET `path` and return its data. Raises CommandError with the node's message if it refuses."""
        return checked(self.ask(path))

    def post(self, path: str, body: Mapping[str, Any]) -> Any:
        """Request a change and return its result. Raises CommandError with the node's message if it refuses."""
        return checked(self.ask(path, body))

    def health(self) -> dict[str, Any]:
        """Return the node's report, which has the HTTP status 503 if it is bad. Raises CommandError if the node refuses to give it."""
        reply = self.ask("/health")
        is_report = isinstance(reply.data, dict) and "status" in reply.data
        if not is_report:
            checked(reply)
            raise CommandError(Exit.UNREACHABLE, f"{self.url} gave no report of health; is it the admin port of a node?")
        return dict(reply.data)

    def metrics(self) -> Metrics:
        """All values of /metrics."""
        found: dict[str, dict[str, float]] = {}
        for line in self.get("/metrics").splitlines():
            if line and not line.startswith("#"):
                series, _, value = line.rpartition(" ")
                name, _, labels = series.partition("{")
                found.setdefault(name, {})[labels.rstrip("}")] = float(value)
        return found

    def metrics_of_nodes(self, node_id: int | None = None) -> dict[int, Look]:
        """Metrics of all nodes, or of one of them."""
        from concurrent.futures import ThreadPoolExecutor

        def ask(member: Mapping[str, Any]) -> Look:
            if not member["reachable"]:
                return Look(0, {}, member.get("reason") or "it does not respond")
            try:
                return Look(time.monotonic(), self.for_node(member).metrics())
            except CommandError as error:
                return Look(0, {}, str(error))

        members = self._members(node_id)
        with ThreadPoolExecutor(len(members)) as pool:
            return {one["node_id"]: look for one, look in zip(members, pool.map(ask, members), strict=True)}


def _node_id(admin: Admin) -> int | None:
    try:
        found: int = admin.get("/admin/node/info")["node_id"]
    except CommandError:
        return None
    return found


def checked(reply: Reply) -> Any:
    """The data of a response. Raises CommandError with the node's message if it is a refusal."""
    if reply.status < 400:
        return reply.data
    error: Mapping[str, Any] = reply.data if isinstance(reply.data, dict) else {}
    message = error.get("message") or error.get("error") or f"HTTP status {reply.status}"
    hint = error.get("hint")
    raise CommandError(EXITS.get(reply.status, Exit.FAILED), f"{message}; {hint}" if hint else str(message))
