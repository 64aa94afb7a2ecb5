"""`Cluster`: real Chronik nodes on this machine for a test, with faults on demand."""

from __future__ import annotations

import itertools
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime, timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar

from chronik._cluster import redirection
from chronik.testing.clients import Access
from chronik.testing.helper import ClusterError, Helper, helper
from chronik.testing.names import ApiName, ErrorName
from chronik.testing.records import Headers, data_to_send, headers_to_send, received, timestamp_to_send
from chronik.testing.records import Record as Record
from chronik.testing.schemas import Schema
from chronik.testing.waiting import Result, Waiting, check_not_in_coroutine, has_loop, in_thread

if TYPE_CHECKING:
    from duckdb import DuckDBPyRelation

    import chronik

TIMEOUT_S = 10.0
REBALANCE_S = 30.0
HANDLERS_S = 30.0
NOT_RUNNING = "the cluster is not running; use it inside `with Cluster() as kafka:`, or call start()"
PARTITIONERS = ("murmur2", "crc32")
__tracebackhide__ = True
"""pytest ends the traceback of an error at the line of the test."""
Assignment = dict[str, list[tuple[str, int]]]
Value = TypeVar("Value")
_numbers = itertools.count(1)


class SettingWarning(UserWarning):
    """A setting of a cluster is accepted, but does not act as written."""


class Fault:
    """An injected fault. It ends after `times` requests, with `end()`, or at the end of its `with` block."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._cluster = cluster
        self._number = number

    @property
    def hits(self) -> int:
        """Number of affected requests. Assert it in tests of retries, to prove that a retry was necessary."""
        return int(self._cluster._call("hits", fault=self._number))

    def end(self) -> None:
        self._cluster._call("end_fault", fault=self._number)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()


class Cluster:
    """One or more nodes that run from `start()` to `stop()`. A context manager, for `with` and `async with`.

    All methods are thread-safe. They block, most of them for milliseconds; in a coroutine, call slow ones with `asyncio.to_thread`. They need no
    login, and neither ACLs nor faults affect them. While it runs, the topics, SQL functions and new Celery connections of this process use it,
    as its first user, unless they name a test cluster themselves.

    Args:
        settings: Kafka broker settings by their Kafka names.
        users: passwords by user. Clients must log in, with SCRAM or PLAIN.
        acls: clients may do only what `allow` permits.
        tls: True encrypts all ports of clients. With "mutual", clients need a certificate, which names their user.
        port: the Kafka port of node 1; further nodes take the next ones. None: any free ones.
        host: the address that Kafka, schema registry and REST proxy bind. Whoever reaches it is a client like any other.
        advertised_host: the host that clients get for each broker. None: the address that they have connected to.
    """

    def __init__(
        self,
        nodes: int = 1,
        settings: Mapping[str, object] | None = None,
        *,
        users: Mapping[str, str] | None = None,
        acls: bool = False,
        tls: bool | Literal["mutual"] = False,
        port: int | None = None,
        host: str = "127.0.0.1",
        advertised_host: str | None = None,
    ) -> None:
        if nodes < 1:
            raise ValueError(f"a cluster has at least one node, not {nodes}")
        _check_options(users, acls, tls, port)
        self.nodes = nodes
        self.bootstrap_servers = ""
        self.schema_registry_url = ""
        """One URL for each node, separated by commas, as serializers take them."""
        self.rest_proxy_urls: list[str] = []
        """The REST proxy of each node, beginning with node 1."""
        self.ca_file: str | None = None
        """With `tls`: the authority that clients must trust, in PEM format."""
        self._options = {
            "nodes": nodes,
            "settings": _settings(settings),
            "users": dict(users or {}),
            "acls": acls,
            "tls": tls,
            "port": port,
            "host": host,
            "advertised_host": advertised_host,
        }
        self._helper: Helper | None = None
        self._number = 0
        self._redirection: redirection.Redirection | None = None

    def start(self) -> None:
        """Start the nodes and return when all their ports accept requests."""
        if self._helper is not None:
            raise ClusterError("the cluster is started already")
        self._number = next(_numbers)
        self._helper = helper()
        try:
            started = self._call("start", options=self._options)
            for text in started["warnings"]:
                warnings.warn(text, SettingWarning, stacklevel=2)
        except BaseException:  # after Ctrl-C, a time limit or a warning that is an error, the nodes do run
            self.stop()
            raise
        self.bootstrap_servers = started["bootstrap_servers"]
        self.schema_registry_url = started["schema_registry_url"]
        self.rest_proxy_urls = started["rest_proxy_urls"]
        self.ca_file = started["ca_file"]
        self._redirection = redirection.Redirection(self.bootstrap_servers, self.celery_url, self.schema_registry_url)
        redirection.active.append(self._redirection)

    def stop(self) -> None:
        """Kill the nodes and remove their data. May be called again."""
        ended, self._redirection = self._redirection, None
        if ended is not None:
            redirection.end(ended)
        found, self._helper = self._helper, None
        if found is not None and found.running:
            found.call("stop", cluster=self._number)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        await in_thread(self.start)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await in_thread(self.stop)

    def __repr__(self) -> str:
        return f"<Cluster of {self.nodes}: {self.bootstrap_servers or 'not started'}>"

    def _call(self, name: str, /, **arguments: Any) -> Any:
        if self._helper is None:
            raise ClusterError(NOT_RUNNING)
        return self._helper.call(name, cluster=self._number, **arguments)

    # Clients. `user`: by default the first of `users`.

    def confluent_config(self, user: str | None = None) -> dict[str, Any]:
        """Address, login and TLS for confluent-kafka: `Producer(kafka.confluent_config())`."""
        return self._access(user).for_confluent_kafka()

    def kafka_python_config(self, user: str | None = None) -> dict[str, Any]:
        """Address, login and TLS for kafka-python: `KafkaProducer(**kafka.kafka_python_config())`."""
        return self._access(user).for_kafka_python()

    def aiokafka_config(self, user: str | None = None) -> dict[str, Any]:
        """Address, login and TLS for aiokafka: `AIOKafkaProducer(**kafka.aiokafka_config())`."""
        return self._access(user).for_aiokafka()

    def celery_url(self, user: str | None = None) -> str:
        """Address, login and TLS for Celery: `Celery(broker=kafka.celery_url())`."""
        return self._access(user).for_celery()

    def schema_registry_config(self, user: str | None = None) -> dict[str, Any]:
        """URL, login and TLS for confluent-kafka's `SchemaRegistryClient`."""
        return self._access(user).for_schema_registry()

    def _access(self, user: str | None) -> Access:
        return Access(self.bootstrap_servers, self.schema_registry_url, **self._call("access", user=user))

    def allow(
        self,
        user: str,
        *operations: str,
        topic: str | None = None,
        group: str | None = None,
        transactional_id: str | None = None,
        cluster: bool = False,
        prefix: bool = False,
    ) -> None:
        """Add ACLs that allow each operation on each named resource: `allow("app", "read", topic="orders", group="billing")`.

        "*" stands for all users or names. With `prefix`, the names are prefixes. Returns when the ACLs act on all running nodes.
        """
        resources = _resources(operations, topic, group, transactional_id, cluster)
        self._call("add_acls", user=user, operations=operations, resources=resources, prefix=prefix, allow=True)

    def deny(
        self,
        user: str,
        *operations: str,
        topic: str | None = None,
        group: str | None = None,
        transactional_id: str | None = None,
        cluster: bool = False,
        prefix: bool = False,
    ) -> None:
        """Like `allow`, but the ACLs deny the operations, whatever others allow."""
        resources = _resources(operations, topic, group, transactional_id, cluster)
        self._call("add_acls", user=user, operations=operations, resources=resources, prefix=prefix, allow=False)

    # Topics and records

    def create_topic(self, name: str, partitions: int = 1, replication_factor: int | None = None, config: Mapping[str, object] | None = None) -> None:
        """Create a topic and wait until every node knows it. `config`: topic settings by their Kafka names."""
        self._call("create_topic", name=name, partitions=partitions, replication_factor=replication_factor or -1, config=_settings(config))

    def delete_topic(self, name: str) -> None:
        """Delete a topic and wait until no node has it."""
        self._call("delete_topic", name=name)

    def produce(
        self,
        topic: str,
        *values: Any,
        key: Any = None,
        partition: int | None = None,
        headers: Headers | None = None,
        timestamp: int | datetime | None = None,
        schema: Schema | None = None,
        key_schema: Schema | None = None,
        partitioner: Literal["murmur2", "crc32"] = "murmur2",
    ) -> int:
        """Write one record for each value with acks=all; returns the offset of the first. Creates a missing topic. For tests of consumers.

        Args:
            values: bytes, str or None. With `schema`: JSON types, bytes and Decimal, which are encoded as Confluent's serializers do.
            key: the same for all records. `key_schema` is its schema.
            partition: by default that of the key; without a key, 0.
            headers: a dict, or pairs if names repeat.
            timestamp: a datetime or ms since 1970; by default now.
            partitioner: "murmur2" as Kafka's Java client, kafka-python and aiokafka; "crc32" as confluent-kafka by default.
        """
        if not values:
            raise ClusterError("produce needs at least one value; write None for a tombstone")
        if partitioner not in PARTITIONERS:
            raise ValueError(f"partitioner is {partitioner!r}, but must be one of {', '.join(PARTITIONERS)}")
        offset: int = self._call(
            "produce",
            topic=topic,
            key=data_to_send([key], key_schema, "key"),
            values=data_to_send(values, schema, "value"),
            headers=headers_to_send(headers or ()),
            timestamp=timestamp_to_send(timestamp),
            partition=partition,
            partitioner=partitioner,
        )
        return offset

    def records(self, topic: str, count: int = 0, partition: int | None = None, timeout: float = TIMEOUT_S) -> list[Record]:
        """Committed records of a topic, by partition and offset. Waits until there are at least `count`.

        Raises AssertionError when there are fewer after `timeout` seconds. Excludes records of open and aborted transactions.
        """
        if not count:
            return self._records(topic, partition)
        found: list[Record] = []

        def enough() -> bool:
            found[:] = self._records(topic, partition)
            return len(found) >= count

        Waiting(enough, timeout, f"no {count} records in topic {topic!r}", lambda: _describe(found)).block("records(…, count=…)")
        return found

    def _records(self, topic: str, partition: int | None) -> list[Record]:
        return [received(topic, row) for row in self._call("records", topic=topic, partition=partition)]

    def sql(self, query: str, params: object = None) -> DuckDBPyRelation:
        """Query the committed records of the topics, as `chronik.sql` does: `kafka.sql("select count(*) from orders").fetchall()`.

        All records determine the columns. Use the result while the cluster runs. Needs the extra chronik[sql].
        """
        from chronik._sql.api import run
        from chronik._sql.window import Window
        from chronik.testing.sql import HelperSource

        return run(HelperSource(self._call), query, params, Window(sample=None))

    def committed(self, group: str, topic: str) -> dict[int, int]:
        """Committed offsets of a consumer group, by partition."""
        return dict(self._call("committed", group=group, topic=topic))

    def configure_group(self, group: str, config: Mapping[str, object]) -> None:
        """Set settings of a group by their Kafka names. The group need not exist yet."""
        self._call("configure_group", group=group, config=_settings(config))

    def lag(self, group: str) -> int | None:
        """Records that a group has not committed, or a share group has not finished. None until it has an offset in each partition with records."""
        found: int | None = self._call("lag", group=group)
        return found

    def assignment(self, group: str) -> Assignment:
        """The (topic, partition) pairs of each member of a group, by member id. Empty unless the group is stable and has partitions."""
        return self._assignment(group)[0]

    def wait_for_assignment(self, group: str, members: int | None = None, timeout: float = REBALANCE_S) -> Assignment:
        """Wait until `assignment` is not empty, and has exactly `members` members if that is given. Raises AssertionError after `timeout` seconds."""
        state = ""

        def complete() -> Assignment:
            nonlocal state
            found, reason = self._assignment(group)
            state = reason or f"it has {len(found)} members"
            return found if members in (None, len(found)) else {}

        goal = f"group {group!r} had no assignment" + ("" if members is None else f" for {members} members")
        return Waiting(complete, timeout, goal, lambda: state).block("wait_for_assignment")

    def _assignment(self, group: str) -> tuple[Assignment, str]:
        """The assignment, and why it is empty."""
        found = self._call("assignment", group=group)
        return {member: [(topic, number) for topic, number in places] for member, places in found["members"].items()}, found["reason"]

    def wait_for(self, condition: Callable[[], Result], timeout: float = TIMEOUT_S) -> Result:
        """Call `condition` until its result is true, and return the result. Raises AssertionError with the last result after `timeout` seconds.

        Also waits while `condition` uses a topic that does not exist yet.
        """
        check_not_in_coroutine("wait_for")
        return Waiting(condition, timeout).block("wait_for")

    async def async_wait_for(self, condition: Callable[[], Result], timeout: float = TIMEOUT_S) -> Result:
        """`wait_for` for coroutines: does not block the event loop between two calls of `condition`."""
        return await Waiting(condition, timeout).wait()

    # Handlers

    def run(
        self, *handlers: Callable[..., object], check: bool = True, timeout: float = HANDLERS_S, due_within: float | timedelta = 0
    ) -> list[BaseException]:
        """Run handlers of `chronik.Topic` until no value is due. A failed attempt is repeated at once.

        A value that was sent with a delay stays. One whose handler raises `Retry` stays until the next run.

        Returns the exceptions of all failed attempts. Raises AssertionError if values are left after `timeout` seconds.

        Args:
            handlers: by default, all that are declared in this process, and those of Django's tasks.
            check: if a value becomes a dead letter, raise the exception that caused it.
            due_within: also run the values whose delay or backoff ends within this time from now, in seconds or as a timedelta.
                Those that handlers send with a delay during the run stay for the next.
        """
        if has_loop():
            raise ClusterError("run would block the running event loop; use `await kafka.async_run(…)`")
        from chronik.testing.handlers import run_on_own_loop

        return run_on_own_loop(self.async_run(*handlers, check=check, timeout=timeout, due_within=due_within))

    async def async_run(
        self, *handlers: Callable[..., object], check: bool = True, timeout: float = HANDLERS_S, due_within: float | timedelta = 0
    ) -> list[BaseException]:
        """`run` for coroutines. The handlers run on the caller's event loop."""
        from chronik._topics.times import seconds_of
        from chronik.testing.handlers import run_handlers

        with self._used_by_topics():
            return await run_handlers(handlers, check, timeout, seconds_of(due_within, "due_within"))

    def tick(self, schedule: Callable[..., object], timeout: float = TIMEOUT_S) -> datetime:
        """Make the next tick of a function with `chronik.every` due, and return its time. `run` then calls the function.

        Each call moves one tick on. Raises AssertionError if the run of the tick before is not finished after `timeout` seconds.
        """
        from chronik.testing.schedules import add_tick

        with self._used_by_topics():
            return add_tick(schedule, timeout)

    def sent(self, topic: chronik.Topic[Value]) -> list[chronik.Record[Value]]:
        """All that was sent to a `chronik.Topic`, also by handlers, oldest first. Each record has its `value`, `key` and `due_at`."""
        if isinstance(topic, str):
            raise TypeError(f"sent takes a chronik.Topic; for a name, use records({topic!r})")
        with self._used_by_topics():
            return sorted(topic.read(), key=lambda record: record.timestamp)

    def relay(self, database: object, check: bool = True, timeout: float = HANDLERS_S) -> None:
        """Move the rows that wait in an outbox to their topics. Raises AssertionError if some are left after `timeout` seconds.

        Args:
            database: a URL or an engine of SQLAlchemy, for the committed rows. Or a blocking connection or session that `send` takes as `using`:
                the relay then works inside its transaction, and does not commit. In a coroutine: `await session.run_sync(kafka.relay)`.
            check: raise AssertionError if a row is set aside.
        """
        from chronik.testing.outbox import relay_all

        with self._used_by_topics():
            relay_all(database, check, timeout)

    @contextmanager
    def _used_by_topics(self) -> Iterator[None]:
        """Another cluster may have started since this one."""
        own = self._redirection
        if own is None:
            raise ClusterError(NOT_RUNNING)
        redirection.active.append(own)
        try:
            yield
        finally:
            redirection.active.pop()

    # Nodes

    def kill(self, node: int | None = None, leader_of: tuple[str, int] | None = None) -> int:
        """Send SIGKILL to a node: `node=2`, or the leader of a partition, `leader_of=("orders", 0)`. Returns its number."""
        return int(self._call("kill", node=node, leader_of=leader_of))

    def pause(self, node: int | None = None, leader_of: tuple[str, int] | None = None) -> int:
        """Freeze a node: its connections stay open, but it does not respond. Returns its number."""
        return int(self._call("pause", node=node, leader_of=leader_of))

    def resume(self, node: int | None = None) -> None:
        """Resume a paused node; without a number, all paused nodes."""
        self._call("resume", node=node)

    def restart(self, node: int | None = None) -> None:
        """Restart a node with its data. Without a number: all nodes that are down, or the whole cluster when none is."""
        self._call("restart", node=node)

    def log(self, node: int = 1) -> str:
        """Log of a node."""
        return str(self._call("log", node=node))

    # Faults

    def fail(self, api: ApiName, error: ErrorName, times: int | None = None) -> Fault:
        """Fail the next `times` requests of an API with an error, without executing them: `fail("Produce", "NOT_ENOUGH_REPLICAS", times=2)`."""
        return Fault(self, self._call("fail", api=api, error=error, times=_count(times)))

    def delay(self, api: ApiName, ms: int, times: int | None = None) -> Fault:
        """Delay requests of an API before they are executed."""
        return Fault(self, self._call("fail", api=api, delay_ms=ms, times=_count(times)))

    def lose_answer(self, api: ApiName, times: int = 1) -> Fault:
        """Execute requests, but close the connection instead of responding, so that the client cannot know the result."""
        return Fault(self, self._call("fail", api=api, lose_answer=True, times=_count(times)))

    def drop_connections(self) -> int:
        """Close all client connections; returns their number."""
        return int(self._call("drop_connections"))

    def disk_full(self, node: int | None = None) -> None:
        """Simulate a full disk on a node, or on all nodes, until `end_faults()`. They refuse records at once."""
        self._call("disk_full", node=node)

    def end_faults(self) -> None:
        """End all faults of requests and disks, and return when the nodes accept records again. Killed and paused nodes are not affected."""
        self._call("end_faults")


def _check_options(users: object, acls: object, tls: object, port: object) -> None:
    if users is not None and not (isinstance(users, Mapping) and all(isinstance(text, str) and text for pair in users.items() for text in pair)):
        raise ValueError("users must map names to passwords, none of them empty, as in users={'app': 'secret'}")
    if not isinstance(acls, bool):
        raise TypeError("acls is True or False; add ACLs with allow() after the start")
    if tls not in (False, True, "mutual"):
        raise ValueError(f"tls is {tls!r}, but must be False, True or 'mutual'")
    if port is not None and not isinstance(port, int):
        raise TypeError(f"port is {port!r}, but must be a number")


def _count(times: int | None) -> int | None:
    if times is not None and times < 0:
        raise ValueError(f"times is {times}, but must be 0 or more; None affects all requests until the fault ends")
    return times


def _settings(given: Mapping[str, object] | None) -> dict[str, str]:
    return {name: _setting(value) for name, value in (given or {}).items()}


def _setting(value: object) -> str:
    if isinstance(value, list | tuple):
        return ",".join(map(_setting, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def _resources(operations: tuple[str, ...], topic: str | None, group: str | None, transactional_id: str | None, cluster: bool) -> dict[str, str]:
    """The names of an ACL's resources, by type."""
    names = {"topic": topic, "group": group, "transactional_id": transactional_id, "cluster": "" if cluster else None}
    resources = {kind: name for kind, name in names.items() if name is not None}
    if not operations or not resources:
        raise ValueError("an ACL needs an operation and a resource, as in allow('app', 'write', topic='orders')")
    return resources


def _describe(records: list[Record]) -> str:
    return f"found {len(records)}" + (f", the last: {[record.value for record in records[-3:]]}" if records else "")
