"""`python -m tests.chaos.commits --commits 10000000`: many groups commit their offsets again and again, to one partition of `__consumer_offsets`.

The memory of the nodes must not grow meanwhile. Then the files must be small, and every group must get its last offset: from the next coordinator
after a kill -9, and after all nodes have been restarted. Prints how long both take, before the commits and after them.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from chronik._kafka.protocol._generated.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse
from tests.chaos.retention import growth, memory_bytes
from tests.integration.support.clients import disk_bytes, make_topic
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.wire import Connection, find_coordinator, greet

MIB = 1 << 20
OFFSETS, TOPIC = "__consumer_offsets", "read"
CONNECTIONS = 20
SAMPLES = 30
"""How often the memory of the nodes is measured."""
RETRIABLE = {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.NOT_COORDINATOR}


@dataclass(frozen=True)
class Groups:
    """`count` groups that read `partitions` partitions. Each commits all of them in one request."""

    bootstrap: str
    count: int
    partitions: int

    def name(self, number: int) -> str:
        return f"group-{number}"

    async def _connect(self) -> Connection:
        """Connect to the coordinator, which any running node names."""
        for address in self.bootstrap.split(","):
            try:
                return await greet(*await find_coordinator(address, self.name(0)))
            except ConnectionRefusedError:
                continue
        raise ConnectionError("no node answers")

    def commit(self, rounds: range) -> None:
        """Commit each number of `rounds` as the offset of all partitions, by all groups."""
        asyncio.run(self._commit(rounds))

    async def _commit(self, rounds: range) -> None:
        async def serve(first: int) -> None:
            connection = await self._connect()
            for offset in rounds:
                for number in range(first, self.count, CONNECTIONS):
                    while errors := await self._commit_all(connection, self.name(number), offset):
                        assert errors <= RETRIABLE, f"commit of {self.name(number)}: errors {errors}"
                        await asyncio.sleep(0.1)
                        connection.close()
                        connection = await self._connect()
            connection.close()

        await asyncio.gather(*(serve(first) for first in range(min(CONNECTIONS, self.count))))

    async def _commit_all(self, connection: Connection, group: str, offset: int) -> set[int]:
        """Commit all partitions. Returns the errors."""
        partitions = [
            OffsetCommitRequestPartition(partition_index=index, committed_offset=offset, committed_metadata="") for index in range(self.partitions)
        ]
        topics = [OffsetCommitRequestTopic(name=TOPIC, partitions=partitions)]
        request = OffsetCommitRequest(group_id=group, generation_id_or_member_epoch=-1, topics=topics)
        answer = await connection.call(request, OffsetCommitResponse, 6)
        return {one.error_code for one in answer.topics[0].partitions} - {ErrorCode.NONE}

    def committed(self) -> set[int]:
        """The offsets that the coordinator returns for all groups. Raises ConnectionError while it cannot answer."""
        return asyncio.run(self._committed())

    async def _committed(self) -> set[int]:
        found: set[int] = set()
        connection = await self._connect()
        try:
            for number in range(self.count):
                topics = [OffsetFetchRequestTopic(name=TOPIC, partition_indexes=list(range(self.partitions)))]
                answer = await connection.call(OffsetFetchRequest(group_id=self.name(number), topics=topics), OffsetFetchResponse, 5)
                if answer.error_code:
                    raise ConnectionError(f"OffsetFetch: error {answer.error_code}")
                found.update(one.committed_offset for one in answer.topics[0].partitions)
        finally:
            connection.close()
        return found


def fail_over(cluster: ProcessCluster, groups: Groups, expected: int) -> float:
    """Kill the coordinator. Returns the seconds until the next one has returned all offsets."""
    victim = cluster.nodes[cluster.wait_leader(OFFSETS)]
    victim.kill()
    start = time.monotonic()
    wait_until(f"offset {expected} of all groups after a failover", lambda: groups.committed() == {expected})
    seconds = time.monotonic() - start
    victim.start()
    cluster.wait_ready()
    return seconds


def restart(cluster: ProcessCluster, groups: Groups, expected: int) -> float:
    """Kill all nodes and start them again. Returns the seconds until all offsets are back."""
    for node in cluster.nodes.values():
        node.kill()
    start = time.monotonic()
    for node in cluster.nodes.values():
        node.start()
    wait_until(f"offset {expected} of all groups after a restart", lambda: groups.committed() == {expected})
    seconds = time.monotonic() - start
    cluster.wait_ready()
    return seconds


def run(directory: Path, commits: int, count: int, partitions: int, segment_bytes: int) -> int:
    """Returns the number of problems."""
    settings = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1", "CHRONIK_KAFKA__OFFSETS_TOPIC_SEGMENT_BYTES": str(segment_bytes)}
    settings["CHRONIK_KAFKA__LOG_SEGMENT_DELETE_DELAY_MS"] = "1000"
    with ProcessCluster(directory, 3, settings) as cluster:
        make_topic(cluster, TOPIC, partitions, 1)
        groups = Groups(cluster.bootstrap, count, partitions)
        rounds = max(2, commits // count // partitions)
        groups.commit(range(1, 2))
        print(f"each offset once: failover {fail_over(cluster, groups, 1):.2f} s, restart {restart(cluster, groups, 1):.2f} s", flush=True)
        start = time.monotonic()
        memory = []
        for first in range(2, rounds + 1, step := max(1, rounds // SAMPLES)):
            groups.commit(range(first, min(first + step, rounds + 1)))
            memory.append(max(map(memory_bytes, cluster.nodes.values())))
        seconds = time.monotonic() - start
        print(f"{rounds * count * partitions} commits of {count * partitions} offsets, {(rounds - 1) * count * partitions / seconds:.0f} per second")
        limit = 4 * segment_bytes

        def sizes() -> list[int]:
            return [disk_bytes(node, OFFSETS) for node in cluster.nodes.values()]

        wait_until(f"files of at most {limit} bytes", lambda: max(sizes()) <= limit)
        print(f"on disk: {', '.join(f'{size / MIB:.1f}' for size in sizes())} MiB", flush=True)
        print(f"failover {fail_over(cluster, groups, rounds):.2f} s, restart {restart(cluster, groups, rounds):.2f} s")
        problems = cluster.surprises() + growth(memory)
    for problem in problems:
        print(problem)
    return len(problems)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.commits", description=__doc__)
    parser.add_argument("--commits", type=int, default=10_000_000)
    parser.add_argument("--groups", type=int, default=500)
    parser.add_argument("--partitions", type=int, default=200, help="of the topic that the groups read")
    parser.add_argument("--segment", type=int, default=100, help="offsets.topic.segment.bytes in MiB")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="chronik-commits-") as directory:
        return int(run(Path(directory), options.commits, options.groups, options.partitions, options.segment * MIB) > 0)


if __name__ == "__main__":
    sys.exit(main())
