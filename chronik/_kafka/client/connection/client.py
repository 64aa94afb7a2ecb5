"""Blocking client for the commands: finds brokers, leaders and coordinators, and retries. Works with any Kafka-compatible cluster.

One request at a time, one thread. Connections are opened when they are needed and kept until `close`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Self, TypeVar

from chronik._kafka.client.connection.connection import OPEN, Connection, UnansweredError
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.errors import RETRIABLE, START_ADVICE, RefusedError, UnknownResultError, UnreachableError, check
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic

RETRY_S = 0.1
TOPIC_NAMES_VERSION = 12
"""Last version of Metadata, Fetch and Produce with which topics can be named: later ones need ids for some requests."""

Result = TypeVar("Result")


def parse_servers(text: str) -> list[tuple[str, int]]:
    """Parse "host:port,host:port". Raises ValueError."""
    found = []
    for item in filter(None, (part.strip() for part in text.split(","))):
        host, colon, port = item.rpartition(":")
        if not colon or not host or not port.isdigit() or int(port) > 65_535:
            raise ValueError(f"'{item}' is not host:port")
        found.append((host.strip("[]"), int(port)))
    if not found:
        raise ValueError("no address is given; write host:port")
    return found


class Client:
    """A context manager. `seconds` limits each response, and the retries of one request. `hosts`, `ports`: of brokers, by node id, instead of those
    that they advertise. `client_id`: its name in groups and quotas. `silent`: addresses that have timed out, and are tried last."""

    def __init__(
        self,
        servers: Sequence[tuple[str, int]],
        seconds: float = 10.0,
        hosts: Mapping[int, str] | None = None,
        access: Access = OPEN,
        ports: Mapping[int, int] | None = None,
        client_id: str = "kraft-ctl",
        silent: set[tuple[str, int]] | None = None,
    ) -> None:
        self._servers = list(servers)
        self._hosts = hosts or {}
        self._ports = ports or {}
        self._access = access
        self._client_id = client_id
        self.seconds = seconds
        self._connections: dict[tuple[str, int], Connection] = {}
        self._silent = set() if silent is None else silent
        self.brokers: dict[int, tuple[str, int]] = {}
        """Addresses by node id, from the last metadata."""
        self.cluster_id: str | None = None

    def another(self) -> Client:
        """A client of the same cluster with the same login, for another thread."""
        return Client(self._servers, self.seconds, self._hosts, self._access, self._ports, self._client_id, self._silent)

    @property
    def access(self) -> Access:
        return self._access

    @property
    def timeout_ms(self) -> int:
        """The timeout that a request gives the broker: shorter than ours, so that its answer arrives."""
        return max(1, int(self.seconds * 900))

    # -- connections ----------------------------------------------------------------------------------------------

    def _address(self, node_id: int, host: str, port: int) -> tuple[str, int]:
        return self._hosts.get(node_id, host), self._ports.get(node_id, port)

    def _connect(self, address: tuple[str, int]) -> Connection:
        found = self._connections.get(address)
        if found is None:
            found = self._connections[address] = self._open(address)
        return found

    def _open(self, address: tuple[str, int]) -> Connection:
        return Connection(*address, self.seconds, self._client_id, self._access)

    def any(self) -> Connection:
        """A connection to the first broker that responds. Raises UnreachableError with the reason of each."""
        if self._connections:
            return next(iter(self._connections.values()))
        reasons = []
        for address in sorted(dict.fromkeys((*self._servers, *self.brokers.values())), key=self._silent.__contains__):
            try:
                connection = self._connect(address)
                connection.versions()
                self._silent.discard(address)
                return connection
            except OSError as error:
                if isinstance(error, TimeoutError):
                    self._silent.add(address)
                self.forget()
                reasons.append(f"{address[0]}:{address[1]}: {error.strerror or error}")
        raise UnreachableError(f"no broker can be reached ({'; '.join(reasons)}){START_ADVICE}")

    def broker(self, node_id: int) -> Connection:
        """A connection to a broker of the last metadata."""
        if node_id not in self.brokers:
            self.metadata([])
        if node_id not in self.brokers:
            raise RefusedError(f"broker {node_id}", ErrorCode.BROKER_ID_NOT_REGISTERED, f"the running brokers are {sorted(self.brokers)}")
        return self._connect(self.brokers[node_id])

    def forget(self) -> None:
        """Close all connections. The next request opens new ones, perhaps to other brokers."""
        for address, connection in self._connections.items():
            if connection.has_timed_out:
                self._silent.add(address)
            connection.close()
        self._connections.clear()

    close = forget

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- retries --------------------------------------------------------------------------------------------------

    def retry(self, attempt: Callable[[], Result], repeatable: bool = True) -> Result:
        """Call `attempt` until it succeeds, at most for the timeout.

        Repeats after temporary errors, and after lost connections. With `repeatable=False` a request that may have been executed is not sent again:
        raises UnknownResultError.
        """
        end = time.monotonic() + self.seconds
        while True:
            try:
                return attempt()
            except RefusedError as error:
                if error.code not in RETRIABLE or time.monotonic() > end:
                    raise
            except UnansweredError as error:
                self.forget()
                if not repeatable:
                    raise UnknownResultError(f"{error}. The change may have been made; look before you try again") from error
                if time.monotonic() > end:
                    raise UnreachableError(str(error)) from error
            except UnreachableError:
                raise
            except OSError as error:
                self.forget()
                if time.monotonic() > end:
                    raise UnreachableError(f"a broker of the cluster cannot be reached: {error}") from error
            time.sleep(RETRY_S)

    # -- cluster --------------------------------------------------------------------------------------------------

    def metadata(self, topics: Iterable[str] | None = None, create: bool = False) -> MetadataResponse:
        """Brokers and topics; all topics without names. Errors of single topics are in the response. Only `create` may create topics."""
        names = None if topics is None else [MetadataRequestTopic(name=name) for name in topics]
        request = MetadataRequest(topics=names, allow_auto_topic_creation=create and names is not None)
        found = self.retry(lambda: self.any().ask(request, MetadataResponse, TOPIC_NAMES_VERSION))
        self.brokers = {broker.node_id: self._address(broker.node_id, broker.host, broker.port) for broker in found.brokers}
        self.cluster_id = found.cluster_id
        return found

    def topic(self, name: str) -> MetadataResponseTopic:
        """Metadata of one topic. Raises RefusedError if it does not exist."""
        found = self.metadata([name]).topics[0]
        check(
            found.error_code,
            f"topic {name}",
            "there is no such topic; `kraft-ctl topic list` shows those that exist"
            if found.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            else None,
        )
        return found

    def controller(self) -> Connection:
        """A connection to the controller, which older brokers need for changes of topics."""
        controller = self.metadata([]).controller_id
        return self.broker(controller) if controller in self.brokers else self.any()

    def coordinator(self, group: str) -> Connection:
        """A connection to the coordinator of a group. Call it inside `retry`."""
        found = self.find_coordinator(group)
        return self._connect(self._address(found.node_id, found.host, found.port))

    def find_coordinator(self, group: str) -> FindCoordinatorResponse:
        """Call it inside `retry`."""
        request = FindCoordinatorRequest(key=group, key_type=0)
        found = self.any().ask(request, FindCoordinatorResponse, 3)
        check(found.error_code, f"coordinator of group {group}", found.error_message)
        return found
