"""`Cluster`: real Chronik nodes on this machine for a test, with faults on demand."""

from __future__ import annotations

import asyncio
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Any, Generic, NamedTuple, Self, TypeVar

from chronik.testing.helper import ClusterError, Helper, UnknownTopicError, helper

TIMEOUT_S = 10.0
POLL_S = 0.02
__tracebackhide__ = True
"""pytest ends the traceback of an error at the line of the test."""
Result = TypeVar("Result")


class Record(NamedTuple):
    """One committed record. `timestamp`: ms since 1970."""

    topic: str
    partition: int
    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...]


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


class _Waiting(Generic[Result]):
    """Repeated evaluation of a condition. `result`: that of the last attempt; `reason`: set instead when a topic was missing."""

    result: Result

    def __init__(self, condition: Callable[[], Result], timeout: float) -> None:
        self._condition = condition
        self._timeout = timeout
        self._end = time.monotonic() + timeout
        self.reason = ""

    def attempt(self) -> bool:
        try:
            self.result, self.reason = self._condition(), ""
        except UnknownTopicError as error:
            self.reason = str(error)
            return False
        return bool(self.result)

    @property
    def over(self) -> bool:
        return time.monotonic() > self._end

    def check(self) -> None:
        if self.over:
            raise AssertionError(f"the condition was not met within {self._timeout:g} s; {self.reason or f'it returned {self.result!r}'}")


class Cluster:
    """One or more nodes that run from `start()` to `stop()`. A context manager, for `with` and `async with`.

    `settings`: Kafka broker settings by their Kafka names. All methods are thread-safe. They block, most of them for milliseconds; in a coroutine,
    call slow ones with `asyncio.to_thread`.
    """

    def __init__(self, nodes: int = 1, settings: Mapping[str, object] | None = None) -> None:
        if nodes < 1:
            raise ValueError(f"a cluster has at least one node, not {nodes}")
        self.nodes = nodes
        self.bootstrap_servers = ""
        self.schema_registry_url = ""
        """One URL for each node, separated by commas, as serializers take them."""
        self.rest_proxy_urls: list[str] = []
        """The REST proxy of each node, beginning with node 1."""
        self._settings = {name: _setting(value) for name, value in (settings or {}).items()}
        self._helper: Helper | None = None
        self._number = 0

    def start(self) -> None:
        """Start the nodes and return when all of them are ready."""
        if self._helper is not None:
            raise ClusterError("the cluster is started already")
        found = helper()
        started = found.call("start", nodes=self.nodes, settings=self._settings)
        self._helper, self._number, self.bootstrap_servers = found, started["cluster"], started["bootstrap_servers"]
        self.schema_registry_url = started["schema_registry_url"]
        self.rest_proxy_urls = started["rest_proxy_urls"]

    def stop(self) -> None:
        """Kill the nodes and remove their data. May be called again."""
        found, self._helper = self._helper, None
        if found is not None and found.running:
            found.call("stop", cluster=self._number)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        await asyncio.to_thread(self.start)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await asyncio.to_thread(self.stop)

    def __repr__(self) -> str:
        return f"<Cluster of {self.nodes}: {self.bootstrap_servers or 'not started'}>"

    def _call(self, name: str, /, **arguments: Any) -> Any:
        if self._helper is None:
            raise ClusterError("the cluster is not running; use it inside `with Cluster() as kafka:`, or call start()")
        return self._helper.call(name, cluster=self._number, **arguments)

    # Topics and records

    def create_topic(self, name: str, partitions: int = 1, replication_factor: int | None = None, config: Mapping[str, object] | None = None) -> None:
        """Create a topic and wait until every node knows it. `config`: topic settings by their Kafka names."""
        texts = {key: _setting(value) for key, value in (config or {}).items()}
        self._call("create_topic", name=name, partitions=partitions, replication_factor=replication_factor or -1, config=texts)

    def produce(self, topic: str, *values: bytes | str | None, key: bytes | str | None = None, partition: int = 0) -> int:
        """Write records with acks=all; returns the offset of the first. Creates a missing topic. For tests of consumers."""
        return int(self._call("produce", topic=topic, partition=partition, records=[[_encode(key), _encode(value)] for value in values]))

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

        waiting = _Waiting(enough, timeout)
        while not waiting.attempt():
            _check_not_in_event_loop("records(…, count=…)")
            if waiting.over:
                raise AssertionError(f"no {count} records in topic {topic!r} within {timeout:g} s; {waiting.reason or _describe(found)}")
            time.sleep(POLL_S)
        return found

    def _records(self, topic: str, partition: int | None) -> list[Record]:
        return [
            Record(topic, index, offset, timestamp, _decode(key), _decode(value), tuple((name, _decode(content)) for name, content in headers))
            for index, offset, timestamp, key, value, headers in self._call("records", topic=topic, partition=partition)
        ]

    def committed(self, group: str, topic: str) -> dict[int, int]:
        """Committed offsets of a consumer group, by partition."""
        return dict(self._call("committed", group=group, topic=topic))

    def configure_group(self, group: str, config: Mapping[str, object]) -> None:
        """Set settings of a group by their Kafka names. The group need not exist yet."""
        self._call("configure_group", group=group, config={key: _setting(value) for key, value in config.items()})

    def lag(self, group: str) -> int | None:
        """Records that a group has not committed, or a share group has not finished. None until it has an offset in each partition with records."""
        found: int | None = self._call("lag", group=group)
        return found

    def wait_for(self, condition: Callable[[], Result], timeout: float = TIMEOUT_S) -> Result:
        """Call `condition` until its result is true, and return the result. Raises AssertionError with the last result after `timeout` seconds.

        Also waits while `condition` uses a topic that does not exist yet.
        """
        _check_not_in_event_loop("wait_for")
        waiting = _Waiting(condition, timeout)
        while not waiting.attempt():
            waiting.check()
            time.sleep(POLL_S)
        return waiting.result

    async def async_wait_for(self, condition: Callable[[], Result], timeout: float = TIMEOUT_S) -> Result:
        """`wait_for` for coroutines: does not block the event loop between two calls of `condition`."""
        waiting = _Waiting(condition, timeout)
        while not waiting.attempt():
            waiting.check()
            await asyncio.sleep(POLL_S)
        return waiting.result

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

    def fail(self, api: str, error: str, times: int | None = None) -> Fault:
        """Fail the next `times` requests of an API with an error, without executing them: `fail("Produce", "NOT_ENOUGH_REPLICAS", times=2)`."""
        return Fault(self, self._call("fail", api=api, error=error, times=times or 0))

    def delay(self, api: str, ms: int, times: int | None = None) -> Fault:
        """Delay requests of an API before they are executed."""
        return Fault(self, self._call("fail", api=api, delay_ms=ms, times=times or 0))

    def lose_answer(self, api: str, times: int = 1) -> Fault:
        """Execute requests, but close the connection instead of responding, so that the client cannot know the result."""
        return Fault(self, self._call("fail", api=api, lose_answer=True, times=times))

    def drop_connections(self) -> int:
        """Close all client connections; returns their number."""
        return int(self._call("drop_connections"))

    def disk_full(self, node: int | None = None) -> None:
        """Simulate a full disk on a node, or on all nodes, until `end_faults()`. They refuse records at once."""
        self._call("disk_full", node=node)

    def end_faults(self) -> None:
        """End all faults of requests and disks. Killed and paused nodes are not affected."""
        self._call("end_faults")


def _setting(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _encode(data: bytes | str | None) -> str | None:
    return None if data is None else b64encode(data.encode() if isinstance(data, str) else data).decode()


def _decode(text: str | None) -> bytes | None:
    return None if text is None else b64decode(text)


def _describe(records: list[Record]) -> str:
    return f"found {len(records)}" + (f", the last: {[record.value for record in records[-3:]]}" if records else "")


def _check_not_in_event_loop(what: str) -> None:
    """Raise ClusterError when called in a coroutine: it would block the event loop on which the condition depends."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise ClusterError(f"{what} would block the running event loop; use `await kafka.async_wait_for(lambda: …)`")
