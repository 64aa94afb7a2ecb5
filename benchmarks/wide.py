"""The cost of a record among quiet partitions, beside another installation. `python -m benchmarks.wide --other PATH/.venv`

One node has all partitions, each with one replica. A consumer reads 5 or 1,000 of them, and one partition gets 50 single records a second.
The consumer is a raw one with a fetch session, or librdkafka, which has none. The last row repeats a Fetch of three partitions that all have records.

It prints the CPU time of that node for each record or Fetch, its idle work included. It needs Linux.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack, closing
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from benchmarks.single.__main__ import report
from benchmarks.single.counts import Counts
from benchmarks.transactions import running
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from tools.harness.children import Children
from tools.harness.systems.chronik import Chronik
from tools.harness.wire import Connection, greet, leaders

NODE = 1
FEW, MANY = 5, 1000
INTERVAL_S = 0.02
WAIT_S = 120
VERSION = 11
REPEATS_PER_RECORD = 20


def _topic(width: int) -> str:
    return f"wide-{width}"


def _request(topic: str, partitions: Iterable[int], offset: int, wait_ms: int, session: tuple[int, int] = (0, -1)) -> FetchRequest:
    """Ask for partition 0 at `offset`, and for the others at their start. `session`: its id and epoch."""
    wanted = [FetchPartition(partition=index, fetch_offset=0 if index else offset, partition_max_bytes=1 << 20) for index in partitions]
    topics = [FetchTopic(topic=topic, partitions=wanted)]
    return FetchRequest(max_wait_ms=wait_ms, min_bytes=1, max_bytes=1 << 20, session_id=session[0], session_epoch=session[1], topics=topics)


class Bench:
    """The topics and the producer of one installation, whose nodes run."""

    def __init__(self, system: Chronik, records: int) -> None:
        self._system = system
        self._records = records
        self._settings = {"bootstrap.servers": system.bootstrap}
        admin = AdminClient(dict(self._settings))
        topics = [NewTopic(_topic(width), width, replica_assignment=[[NODE]] * width) for width in (3, FEW, MANY)]
        for created in admin.create_topics(topics, operation_timeout=WAIT_S, request_timeout=WAIT_S).values():
            created.result()
        self._address = leaders(system.bootstrap, _topic(MANY))[0]
        self._producer = Producer({**self._settings, "linger.ms": 0})
        self._ends = {FEW: 0, MANY: 0}
        for index in range(3):
            self._producer.produce(_topic(3), bytes(1000), partition=index)
        self._producer.flush(WAIT_S)

    async def measure(self) -> Counts:
        figures = {}
        with closing(await greet(*self._address)) as connection:
            for width in (FEW, MANY):
                figures[f"session, {width} partitions: µs"] = await self._with_session(connection, width)
            for width in (FEW, MANY):
                figures[f"librdkafka, {width} partitions: µs"] = await self._with_librdkafka(width)
            figures["a Fetch of three partitions: µs"] = await self._repeated_fetch(connection)
        for client in ("session", "librdkafka"):
            figures[f"{client}, {MANY} ÷ {FEW}"] = figures[f"{client}, {MANY} partitions: µs"] / figures[f"{client}, {FEW} partitions: µs"]
        return figures

    def _used_ns(self) -> int:
        threads = Path(f"/proc/{self._system.pids()[NODE]}/task").glob("*/schedstat")
        return sum(int(path.read_text().split()[0]) for path in threads)

    async def _cost_of_records(self, width: int, receive: Callable[[], Awaitable[None]]) -> float:
        """Write records one after the other, each while `receive` waits for it. The first ones do not count."""
        before_ns = 0
        for number in range(-5, self._records):
            if number == 0:
                before_ns = self._used_ns()
            receiving = asyncio.ensure_future(receive())
            await asyncio.sleep(INTERVAL_S)
            self._producer.produce(_topic(width), bytes(100), partition=0)
            self._producer.flush(WAIT_S)
            await receiving
            self._ends[width] += 1
        return (self._used_ns() - before_ns) / self._records / 1000

    async def _with_session(self, connection: Connection, width: int) -> float:
        first = await connection.call(_request(_topic(width), range(width), self._ends[width], 0, (0, 0)), FetchResponse, VERSION)
        start_offset = self._ends[width]

        async def receive() -> None:
            session = (first.session_id, self._ends[width] - start_offset + 1)
            response = await connection.call(_request(_topic(width), [0], self._ends[width], 1000 * WAIT_S, session), FetchResponse, VERSION)
            if not any(one.records for topic in response.responses for one in topic.partitions):
                raise ConnectionError(f"the session returned no record: {response}")

        return await self._cost_of_records(width, receive)

    async def _with_librdkafka(self, width: int) -> float:
        with closing(Consumer({**self._settings, "group.id": "wide", "enable.auto.commit": False})) as consumer:
            consumer.assign([TopicPartition(_topic(width), index, 0 if index else self._ends[width]) for index in range(width)])
            await asyncio.to_thread(time.sleep, 1)  # it adds its partitions to the Fetch one by one

            async def receive() -> None:
                message = await asyncio.to_thread(consumer.poll, WAIT_S)
                if message is None or message.error():
                    raise ConnectionError(f"librdkafka returned no record: {message and message.error()}")

            return await self._cost_of_records(width, receive)

    async def _repeated_fetch(self, connection: Connection) -> float:
        request = _request(_topic(3), range(3), 0, 500)
        count = REPEATS_PER_RECORD * self._records
        before_ns = self._used_ns()
        for _ in range(count):
            await connection.call(request, FetchResponse, VERSION)
        return (self._used_ns() - before_ns) / count / 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--other", type=Path, help="the virtual environment of another installation")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--records", type=int, default=100, help="of each measurement")
    options = parser.parse_args()
    environments = [Path(sys.prefix), *([options.other.absolute()] if options.other else [])]
    children = Children()
    children.guard()
    with ExitStack() as stack:
        benches = [Bench(stack.enter_context(running(children, environment)), options.records) for environment in environments]
        rounds = [[asyncio.run(bench.measure()) for bench in benches] for _ in range(options.rounds)]
        benches.clear()  # ends the producers before their nodes
    report([one[0] for one in rounds], [one[1] for one in rounds if options.other])


if __name__ == "__main__":
    main()
