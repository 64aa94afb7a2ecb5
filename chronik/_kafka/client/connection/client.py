"""The blocking client: finds brokers, leaders and coordinators, and keeps the connections to them."""

from __future__ import annotations

import copy
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Self, TypeVar

from chronik._clock import monotonic
from chronik._kafka.client import retries
from chronik._kafka.client.connection.connection import CLIENT_ID, OPEN, Connection
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.connection.metadata import Address, MetadataCache, MetadataSnapshot, TopicMetadata, check_topic
from chronik._kafka.client.connection.setup_cache import Key
from chronik._kafka.client.errors import (
    Cause,
    NetworkError,
    NoBrokerError,
    RefusedError,
    UnansweredError,
    UnknownResultError,
    UnreachableError,
    check,
)
from chronik._kafka.client.partitions import TopicPartition, by_topic
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic
from chronik._values.address import read_addresses

METADATA_VERSION = 12

Result = TypeVar("Result")


def parse_servers(text: str) -> list[Address]:
    """A list of host:port, in the form that `Client` takes. Raises ValueError."""
    return [(one.host, one.port) for one in read_addresses(text)]


class Client:
    """A blocking Kafka client that finds leaders and coordinators.

    A context manager for one thread at a time. Connections are opened when they are needed, and kept until `close`.

    `seconds` limits each response, and the retries of one request. `hosts`, `ports`: of brokers, by node id, instead of those that they advertise.
    `client_id`: its name in groups and quotas. `cache`: that of other clients with the same login.
    """

    def __init__(
        self,
        servers: Sequence[Address],
        seconds: float = 10.0,
        hosts: Mapping[int, str] | None = None,
        access: Access = OPEN,
        ports: Mapping[int, int] | None = None,
        client_id: str = CLIENT_ID,
        cache: MetadataCache | None = None,
    ) -> None:
        self._servers = list(servers)
        self._hosts = hosts or {}
        self._ports = ports or {}
        self._access = access
        self._client_id = client_id
        self.seconds = seconds
        self.cache = cache or MetadataCache()
        self._reads_setup_cache = False
        self._connections: dict[Connection, Address] = {}

    def another(self) -> Self:
        """A client of the same cluster, with the same login and cache, for another thread."""
        other = copy.copy(self)
        other._connections = {}
        return other

    def for_setup(self) -> Self:
        """Return another client, whose `cached` has answers. The caller must keep `cache.setup` up to date."""
        other = self.another()
        other._reads_setup_cache = True
        return other

    def cached(self, key: Key) -> Any:
        """Return the answer in the `SetupCache`, or None."""
        return self.cache.setup.get(key) if self._reads_setup_cache else None

    @property
    def access(self) -> Access:
        return self._access

    @property
    def brokers(self) -> Mapping[int, Address]:
        """Addresses by node id, from the last metadata."""
        return self.cache.brokers

    @property
    def cluster_id(self) -> str | None:
        return self.cache.cluster_id

    @property
    def timeout_ms(self) -> int:
        """The timeout that a request gives the broker: shorter than ours, so that its answer arrives."""
        return max(1, int(self.seconds * 900))

    # -- connections ----------------------------------------------------------------------------------------------

    def _address(self, node_id: int, host: str, port: int) -> Address:
        return self._hosts.get(node_id, host), self._ports.get(node_id, port)

    def _open(self, address: Address) -> Connection:
        return Connection(*address, self.seconds, self._client_id, self._access)

    def _connect(self, address: Address) -> Connection:
        """An idle connection. One that waits for a response stays with the caller who has sent the request."""
        for connection, own in self._connections.items():
            if own == address and connection.is_reusable():
                return connection
        self._drop_closed()
        try:
            connection = self._open(address)
        except OSError as error:
            if isinstance(error, TimeoutError) or isinstance(error.__cause__, TimeoutError):
                self.cache.silent.add(address)
            if isinstance(error, NetworkError):  # of the login, so no request of the caller was sent
                raise NetworkError(str(error), error.cause) from error
            raise NetworkError(f"{address[0]}:{address[1]}: {error.strerror or error}") from error
        self._connections[connection] = address
        return connection

    def _drop_closed(self) -> None:
        for connection in [one for one in self._connections if one.is_closed]:
            address = self._connections.pop(connection)
            if connection.has_timed_out:
                self.cache.silent.add(address)

    def any(self) -> Connection:
        """A connection to the first broker that responds. Raises NoBrokerError with the reason of each."""
        self._drop_closed()
        idle = [address for connection, address in self._connections.items() if not connection.in_flight]
        failures: list[NetworkError] = []
        for address in sorted(dict.fromkeys((*idle, *self._servers, *self.brokers.values())), key=self.cache.silent.__contains__):
            try:
                connection = self._connect(address)
                connection.versions()
            except NetworkError as error:
                failures.append(error)
                self._drop_closed()
            else:
                self.cache.silent.discard(address)
                return connection
        cause = next((one.cause for one in failures if one.cause), Cause.NO_BROKER)
        raise NoBrokerError(f"no broker can be reached ({'; '.join(map(str, failures))})", cause)

    def broker(self, node_id: int) -> Connection:
        """A connection to a broker that the metadata has named."""
        if node_id not in self.cache.addresses:
            self.metadata([])
        if node_id not in self.cache.addresses:
            raise RefusedError(f"broker {node_id}", ErrorCode.BROKER_ID_NOT_REGISTERED, f"the running brokers are {sorted(self.brokers)}")
        return self._connect(self.cache.addresses[node_id])

    def close(self) -> None:
        """Close all connections. The next request opens new ones."""
        for connection in self._connections:
            connection.close()
        self._drop_closed()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- retries --------------------------------------------------------------------------------------------------

    def attempt(self, work: Callable[[], Result]) -> Result:
        """Call `work` once. After a retriable error, the next attempt looks for the leaders again."""
        try:
            return work()
        except Exception as error:
            if retries.is_retriable(error):
                self.cache.expire()
            if isinstance(error, NetworkError):  # a firewall or a lost machine ends the other connections without a word, too
                for connection in self._connections:
                    if not connection.in_flight:
                        connection.close()
            raise

    def retry(self, work: Callable[[], Result], repeatable: bool = True) -> Result:
        """Call `work` until it succeeds, at most for the timeout. It fails at once if no broker at all can be reached.

        With `repeatable=False` a request that may have been executed is not sent again: raises UnknownResultError.
        """

        def may_repeat(error: Exception) -> bool:
            is_safe = repeatable or not retries.may_have_happened(error)
            return is_safe and retries.is_retriable(error) and not isinstance(error, NoBrokerError)

        try:
            return retries.retry(partial(self.attempt, work), self.seconds, may_repeat)
        except UnansweredError as error:
            if not repeatable:
                raise UnknownResultError(f"{error}. The change may have been made; look before you try again", error.cause) from error
            raise UnreachableError(str(error), error.cause) from error
        except NetworkError as error:
            raise UnreachableError(f"a broker of the cluster cannot be reached: {error}", error.cause) from error

    # -- metadata that is read now --------------------------------------------------------------------------------

    def metadata(self, topics: Iterable[str] | None = None, create: bool = False, at_controller: bool = False) -> MetadataResponse:
        """Brokers and topics; all topics without names. Errors of single topics are in the response. Named topics go into the cache.

        `create`: where the cluster creates topics at their first use. `at_controller`: another broker may not know a new topic yet.
        """
        names = None if topics is None else [MetadataRequestTopic(name=name) for name in topics]
        request = MetadataRequest(topics=names, allow_auto_topic_creation=create and names is not None)
        connect = self.controller if at_controller else self.any
        found = self.retry(lambda: connect().ask(request, MetadataResponse, METADATA_VERSION))
        brokers = {broker.node_id: self._address(broker.node_id, broker.host, broker.port) for broker in found.brokers}
        self.cache.set_brokers(found.cluster_id, brokers)
        if names is not None:
            now_s = monotonic()
            self.cache.set_topics((TopicMetadata.of(topic, brokers, now_s) for topic in found.topics), now_s)
        return found

    def topic(self, name: str) -> MetadataResponseTopic:
        """Raises RefusedError if it does not exist."""
        found = self.metadata([name]).topics[0]
        check_topic(name, found.error_code)
        return found

    def topics_by_id(self, ids: Collection[bytes]) -> dict[bytes, MetadataResponseTopic]:
        """Those of the topics that exist, whatever their names are now. A restore renames the topic that it replaces."""
        if not ids:
            return {}
        request = MetadataRequest(topics=[MetadataRequestTopic(topic_id=one, name=None) for one in ids], allow_auto_topic_creation=False)
        found = self.retry(lambda: self.any().ask(request, MetadataResponse, METADATA_VERSION))
        return {bytes(one.topic_id): one for one in found.topics if not one.error_code}

    def snapshot(self, names: Collection[str], pattern: re.Pattern[str] | None = None, create: bool = False) -> MetadataSnapshot:
        """The topics `names`, and those whose whole name fits `pattern`."""
        found = self.metadata(names if pattern is None else None, create).topics
        brokers = self.brokers
        now_s = monotonic()
        matching = frozenset(one.name for one in found if one.name and pattern and not one.is_internal and pattern.fullmatch(one.name))
        topics = {one.name: TopicMetadata.of(one, brokers, now_s) for one in found if one.name and (one.name in names or one.name in matching)}
        if pattern is not None:
            self.cache.set_topics(topics.values(), now_s)
        leaders = {(name, number): node for name, topic in topics.items() for number, node in topic.leaders.items()}
        return MetadataSnapshot(topics, matching, leaders, brokers)

    # -- leaders and coordinators. Call these inside `retry` ------------------------------------------------------

    def cached_topics(self, tps: Iterable[TopicPartition]) -> dict[str, TopicMetadata]:
        """The topics of these partitions. Asks a broker unless the cache has all their leaders. Raises RefusedError for a missing topic."""
        now_s = monotonic()
        found: dict[str, TopicMetadata] = {}
        wanted = by_topic(tps)
        for name, numbers in wanted.items():
            cached = self.cache.topic(name, now_s)
            if cached is not None and cached.leaders.keys() >= set(numbers):
                found[name] = cached
        if len(found) < len(wanted):
            found |= self.snapshot(wanted.keys() - found.keys()).topics
        for name in wanted:
            check_topic(name, found[name].error_code)
        return found

    def leaders(self, tps: Collection[TopicPartition]) -> dict[int, list[TopicPartition]]:
        """Partitions by the node that leads them. Raises RefusedError for a partition that does not exist or has no leader."""
        topics = self.cached_topics(tps)
        found: dict[int, list[TopicPartition]] = {}
        for name, number in tps:
            found.setdefault(topics[name].leader(number), []).append((name, number))
        return found

    def controller(self) -> Connection:
        """A connection to the controller, which older brokers need for changes of topics."""
        controller = self.metadata([]).controller_id
        return self.broker(controller) if controller in self.brokers else self.any()

    def coordinator(self, group: str) -> Connection:
        return self.found_coordinator(self.find_coordinator(group))

    def found_coordinator(self, found: FindCoordinatorResponse) -> Connection:
        return self._connect(self._address(found.node_id, found.host, found.port))

    def find_coordinator(self, group: str) -> FindCoordinatorResponse:
        prefetched = self.cache.setup.coordinators.pop(group, None) if self._reads_setup_cache else None
        if prefetched is not None:
            return prefetched
        request = FindCoordinatorRequest(key=group, key_type=0)
        found = self.any().ask(request, FindCoordinatorResponse, 3)
        check(found.error_code, f"coordinator of group {group}", found.error_message)
        return found
