"""The blocking client: finds brokers, leaders and coordinators, and keeps the connections to them."""

from __future__ import annotations

import copy
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Self, TypeVar

from chronik._base.address import join_address
from chronik._clock import monotonic
from chronik._kafka.client import retries
from chronik._kafka.client.connection import moves
from chronik._kafka.client.connection.connection import CLIENT_ID, OPEN, Connection
from chronik._kafka.client.connection.doubts import doubts
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.connection.metadata import Address, MetadataCache, MetadataSnapshot, TopicMetadata, check_topic
from chronik._kafka.client.connection.moves import FIND_COORDINATOR_VERSION, METADATA_VERSION, HasMoved
from chronik._kafka.client.connection.race import AllFailedError, Attempt, race
from chronik._kafka.client.connection.setup_cache import Key
from chronik._kafka.client.errors import (
    Cause,
    ClientError,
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
from chronik._kafka.security.rights import on_group, on_topic
from chronik._values.address import read_addresses

IDLE_S_MAX = 10.0
"""A connection that was idle for longer is greeted before it gets a request: a NAT may have dropped it."""

Result = TypeVar("Result")


def parse_servers(text: str) -> list[Address]:
    """A list of host:port, in the form that `Client` takes. Raises ValueError."""
    return [(one.host, one.port) for one in read_addresses(text)]


class Client:
    """A blocking Kafka client that finds leaders and coordinators.

    A context manager for one thread at a time. Connections are opened when they are needed, and kept until `close`.
    It does not wait for a silent broker if another can serve the request (docs/adr/0160).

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
        self._is_repeatable = False
        """Whether the present work is an attempt that its caller repeats."""
        self._has_left = False
        """Whether it has left a doubted broker since its last success."""
        self._witness: Client | None = None
        """The client that asks other brokers about a doubted one."""

    def another(self) -> Self:
        """A client of the same cluster, with the same login and cache, for another thread."""
        other = copy.copy(self)
        other._connections = {}
        other._is_repeatable = False
        other._witness = None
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

    def _open_and_greet(self, address: Address) -> Connection:
        try:
            connection = self._open(address)
        except NetworkError:
            raise
        except OSError as error:
            raise NetworkError(f"{address[0]}:{address[1]}: {error.strerror or error}") from error
        return _greeted(connection)

    def _idle(self) -> dict[Address, Connection]:
        """Return an idle connection for each address that has one. One that waits for a response stays with the caller who has sent the request."""
        self._connections = {connection: address for connection, address in self._connections.items() if not connection.is_closed}
        return {address: connection for connection, address in self._connections.items() if not connection.in_flight}

    def _ready(self, wanted: Address | None) -> Connection | None:
        """Return a connection that needs no greeting. None stands for any address."""
        for connection, address in self._connections.items():
            is_trusted = wanted in (None, address) and connection.idle_s < IDLE_S_MAX and not (doubts and address in doubts)
            if is_trusted and connection.is_reusable():
                return connection
        return None

    def _reach(self, addresses: Sequence[Address], watch: Callable[[], None] | None = None) -> Connection:
        """Return a connection to the first of `addresses` that responds. Raises AllFailedError."""
        attempts: list[Attempt[Connection]] = [(address, partial(self._open_and_greet, address)) for address in addresses]
        idle = self._idle()
        former = next((idle[one] for one in addresses if one in idle and one not in doubts and idle[one].is_reusable()), None)
        if former is not None:
            former.set_watcher(None)
            attempts.insert(0, (self._connections.pop(former), partial(_greeted, former)))
        for address in addresses:
            if address in idle and address in doubts and idle[address] is not former:
                idle[address].close()
        address, connection = race(attempts, (NetworkError,), Connection.close, watch)
        self._connections[connection] = address
        return connection

    def _connect(self, address: Address, has_moved: HasMoved) -> Connection:
        connection = self._ready(address)
        if connection is None:
            watch = partial(self._watch_opening, address, has_moved, monotonic()) if self._has_several_brokers else None
            try:
                connection = self._reach([address], watch)
            except AllFailedError as error:
                last = error.failures[-1].error
                raise NetworkError(str(last), _cause(error)) from last  # no request of the caller was sent
        connection.set_watcher(partial(self._watch_response, address, has_moved))
        return connection

    def any(self) -> Connection:
        """A connection to the first broker that responds. Raises NoBrokerError with the reason of each."""
        connection = self._ready(None) or self._reach_any(self._idle())
        may_leave = not self._has_left  # slow brokers could otherwise take turns for ever
        connection.set_watcher(partial(self._watch_response, self._connections[connection], moves.anyone_responds) if may_leave else None)
        return connection

    def _reach_any(self, first: Iterable[Address]) -> Connection:
        try:
            return self._reach(list(dict.fromkeys((*first, *self._servers, *self.brokers.values()))))
        except AllFailedError as error:
            reasons = {one.address: str(one.error) for one in error.failures}
            raise NoBrokerError(f"no broker can be reached ({'; '.join(reasons.values())})", _cause(error) or Cause.NO_BROKER) from None

    def broker(self, node_id: int, led: Collection[TopicPartition] = ()) -> Connection:
        """A connection to a broker that the metadata has named. `led`: the partitions for which the request needs it."""
        return self._connect(self._address_of(node_id), partial(moves.has_other_leader, node_id, led))

    def leader_in(self, node_id: int, topic: str) -> Connection:
        """Return a connection to a broker that the request needs only while it leads any partition of `topic`."""
        return self._connect(self._address_of(node_id), partial(moves.leads_none_of, node_id, topic))

    def _address_of(self, node_id: int) -> Address:
        if node_id not in self.cache.addresses:
            self.metadata([])
        if node_id not in self.cache.addresses:
            raise RefusedError(f"broker {node_id}", ErrorCode.BROKER_ID_NOT_REGISTERED, f"the running brokers are {sorted(self.brokers)}")
        return self.cache.addresses[node_id]

    def close(self) -> None:
        """Close all connections. The next request opens new ones."""
        for connection in self._connections:
            connection.close()
        self._connections = {}
        if self._witness is not None:
            self._witness.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- silent brokers -------------------------------------------------------------------------------------------

    @property
    def _has_several_brokers(self) -> bool:
        return len(self.cache.addresses) > 1 or len(self._servers) > 1

    def _watch_opening(self, address: Address, has_moved: HasMoved, began_s: float) -> None:
        self._inquire(address, monotonic() - began_s)
        if self._may_leave(address, has_moved):
            raise NetworkError(f"{join_address(*address)} does not respond, and another broker has taken over")

    def _watch_response(self, address: Address, has_moved: HasMoved, late_s: float) -> None:
        self._inquire(address, late_s)
        if self._is_repeatable and self._may_leave(address, has_moved):
            self._has_left = True
            raise UnansweredError(f"{join_address(*address)} does not respond, and another broker has taken over")

    def _inquire(self, address: Address, late_s: float) -> None:
        if self._has_several_brokers and address not in doubts:
            self.cache.inquiries.maybe_start(address, late_s, self._greet_first)

    def _greet_first(self, address: Address) -> None:
        """Race a broker against the others. Any thread may call it."""
        with self.another() as client:
            client._reach_any([address])

    def _may_leave(self, address: Address, has_moved: HasMoved) -> bool:
        """Return whether the broker is doubted, and another confirms that the request belongs elsewhere."""
        if not self._has_several_brokers or address not in doubts:
            return False
        self._witness = self._witness or self.another()
        with suppress(ClientError, OSError):  # the request goes on waiting
            other = self._witness.any()
            return address in doubts and has_moved(other)
        return False

    # -- retries --------------------------------------------------------------------------------------------------

    def attempt(self, work: Callable[[], Result], repeatable: bool = True) -> Result:
        """Call `work` once. After a retriable error, the next attempt looks for the leaders again.

        `repeatable`: it may end early with UnansweredError, if its broker is silent and another can serve it.
        """
        outer = self._is_repeatable
        self._is_repeatable = repeatable
        try:
            result = work()
        except Exception as error:
            if retries.is_retriable(error):
                self.cache.expire()
            if isinstance(error, NetworkError):  # a firewall or a lost machine ends the other connections without a word, too
                for connection in self._connections:
                    if not connection.in_flight:
                        connection.close()
            raise
        finally:
            self._is_repeatable = outer
        self._has_left = False
        return result

    def retry(self, work: Callable[[], Result], repeatable: bool = True) -> Result:
        """Call `work` until it succeeds, at most for the timeout. It fails at once if no broker at all can be reached.

        With `repeatable=False` a request that may have been executed is not sent again: raises UnknownResultError.
        """

        def may_repeat(error: Exception) -> bool:
            is_safe = repeatable or not retries.may_have_happened(error)
            return is_safe and retries.is_retriable(error) and not isinstance(error, NoBrokerError)

        try:
            return retries.retry(partial(self.attempt, work, repeatable), self.seconds, may_repeat)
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
        check_topic(name, found.error_code, needs=self.access.needs(on_topic(name, "describe")))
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
            check_topic(name, found[name].error_code, needs=self.access.needs(on_topic(name, "describe")))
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
        address = self.brokers.get(controller)
        return self.any() if address is None else self._connect(address, partial(moves.has_other_controller, controller))

    def coordinator(self, group: str) -> Connection:
        return self.found_coordinator(self.find_coordinator(group), group)

    def found_coordinator(self, found: FindCoordinatorResponse, group: str | None = None) -> Connection:
        node = found.node_id
        has_moved = partial(moves.has_other_leader, node, ()) if group is None else partial(moves.has_other_coordinator, node, group)
        return self._connect(self._address(node, found.host, found.port), has_moved)

    def find_coordinator(self, group: str) -> FindCoordinatorResponse:
        prefetched = self.cache.setup.coordinators.pop(group, None) if self._reads_setup_cache else None
        if prefetched is not None:
            return prefetched
        request = FindCoordinatorRequest(key=group, key_type=0)
        found = self.any().ask(request, FindCoordinatorResponse, FIND_COORDINATOR_VERSION)
        check(found.error_code, f"coordinator of group {group}", found.error_message, self.access.needs(on_group(group, "describe")))
        return found


def _greeted(connection: Connection) -> Connection:
    connection.greet()
    return connection


def _cause(error: AllFailedError) -> Cause | None:
    return next((one.error.cause for one in error.failures if isinstance(one.error, NetworkError) and one.error.cause), None)
