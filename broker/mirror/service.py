"""All mirrors of a node: starts and stops them as the metadata says, carries out promotions, and answers the other nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TypeVar

import msgspec

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.mirrors import Mirror
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS
from broker.metadata.operations.mirrors import EndPromotion, find_mirror, handover_of, is_promoting
from broker.mirror.closing import Door, move_doors
from broker.mirror.comparing import Comparison, compare
from broker.mirror.connection import SourceError
from broker.mirror.context import MirrorContext
from broker.mirror.groups import GroupsReport
from broker.mirror.positions import GroupOffsets, OwnGroups, own_groups
from broker.mirror.returning import Returned, Returning, ReturnRequest
from broker.mirror.running import Repeated, RunningMirror
from broker.mirror.source import Source
from broker.mirror.status import NodeReport, PartitionStatus, State
from broker.partition.copy_state import PROMOTED
from broker.partition.partition import Partition
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

METHOD_REPORT, METHOD_PROMOTED, METHOD_GROUPS, METHOD_COMPARE = "mirror.report", "mirror.promoted", "mirror.groups", "mirror.compare"
METHOD_OFFSETS, METHOD_DOORS, METHOD_RETURN = "mirror.offsets", "mirror.doors", "mirror.return"
QUICK_MS, SLOW_MS = 3_000, 45_000

_Answer = TypeVar("_Answer")
_encode, _decode = msgspec.msgpack.encode, msgspec.msgpack.decode


def _way_to_source(mirror: Mirror) -> tuple[object, ...]:
    return mirror.servers, mirror.cluster_id, mirror.access, mirror.detached


class Mirrors:
    """`running`: the mirrors that still follow their source, by name."""

    def __init__(self, context: MirrorContext) -> None:
        self.context = context
        self.running: dict[str, RunningMirror] = {}
        self._promoting: list[TopicImage] = []
        self._ending = Repeated(context, self._end_promotions)
        self._methods: dict[str, Callable[[int, bytes], Awaitable[bytes]]] = {
            METHOD_REPORT: self._serve_report,
            METHOD_PROMOTED: self._serve_promoted,
            METHOD_GROUPS: self._serve_groups,
            METHOD_COMPARE: self._serve_compare,
            METHOD_OFFSETS: self._serve_offsets,
            METHOD_DOORS: self._serve_doors,
            METHOD_RETURN: self._serve_return,
        }
        for name, method in self._methods.items():
            context.links.serve(name, method)

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        if old.mirrors is new.mirrors and old.topics is new.topics:
            return
        copies: dict[str, list[TopicImage]] = {}
        self._promoting = []
        for topic in new.topics.values():
            if topic.origin is not None and (is_promoting(new, topic) or not topic.origin.closed):
                (self._promoting if is_promoting(new, topic) else copies.setdefault(topic.origin.mirror, [])).append(topic)
        wanted = {name: mirror for name, mirror in new.mirrors.items() if not mirror.ended or name in copies}
        for name, running in list(self.running.items()):
            before, now = running.mirror, wanted.get(name)
            if now is None or _way_to_source(now) != _way_to_source(before):
                self.running.pop(name).source.close()
        for name, mirror in wanted.items():
            if name not in self.running:
                self.running[name] = RunningMirror(self.context, mirror)
            self.running[name].configure(mirror, copies.get(name, ()))

    def run(self, _now_ms: int) -> None:
        """Called about twice a second, once the node's metadata is current."""
        for running in self.running.values():
            running.run()
        for partition in self._being_promoted():
            if partition.config.closed and partition.copy_state.closed:  # a reverted topic was restored after its mirror was deleted
                partition.propose_closing(partition.copy_state.closings + 1)
            elif (writer := partition.copy_writer()) is not None:
                writer.promote(partition.last_stable_offset)
        if self._promoting and self.context.controller.controller_id == self.context.node_id:
            self._ending.maybe_start(at_once=True)

    def stop(self) -> None:
        for running in self.running.values():
            running.source.close()

    def _being_promoted(self) -> list[Partition]:
        groups = (one.group_id for topic in self._promoting for one in topic.partitions)
        return [self.context.partitions[group] for group in groups if group in self.context.partitions]

    async def _end_promotions(self) -> None:
        """A topic keeps its mark until each of its partitions has the promotion in its log, and has said where it was sealed."""
        promoted = {group for groups in await self._ask_all(METHOD_PROMOTED, None, list[bytes], QUICK_MS) for group in groups}
        ready = [topic for topic in self._promoting if all(one.group_id in promoted for one in topic.partitions)]
        mirrors = self.context.image().mirrors.values()
        revertible = {topic.topic_id: topic.partitions for topic in ready if any(handover_of(mirror, topic) for mirror in mirrors)}
        doors = await self.doors({one.group_id: 0 for found in revertible.values() for one in found}) if revertible else {}
        ends = {
            topic_id: tuple(doors[one.group_id].sealed_offset for one in found)
            for topic_id, found in revertible.items()
            if all(one.group_id in doors for one in found)
        }
        if done := tuple(topic.topic_id for topic in ready if topic.topic_id in ends or topic.topic_id not in revertible):
            await self.context.controller.submit(EndPromotion(done, ends), INTERNAL_TIMEOUT_MS)

    # Questions to all nodes. The answers of those that do not respond are missing.

    async def reports(self, name: str) -> list[NodeReport]:
        return await self._ask_all(METHOD_REPORT, name, NodeReport, QUICK_MS)

    async def copy_last_offsets(self, name: str, topics: Sequence[str]) -> list[GroupsReport]:
        return await self._ask_all(METHOD_GROUPS, (name, topics), GroupsReport, SLOW_MS)

    async def compare(self, name: str, group: GroupId, offset: int) -> Comparison:
        """The partition's leader compares the next part of it."""
        answers = await self._ask_all(METHOD_COMPARE, (name, group, offset), list[Comparison], SLOW_MS)
        return next((found[0] for found in answers if found), Comparison(offset, offset, error="the partition has no leader here"))

    async def group_offsets(self, topics: Sequence[str]) -> dict[str, GroupOffsets]:
        """The groups of this cluster with offsets in these topics. Raises KafkaError unless all coordinators answer."""
        answers = await self._ask_all(METHOD_OFFSETS, topics, OwnGroups, SLOW_MS)
        topic = self.context.image().topics.get(GROUPS_TOPIC)
        if topic is not None and sum(one.shards for one in answers) != len(topic.partitions):
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "a coordinator of groups here does not answer, or runs an older version")
        return {name: group for one in answers for name, group in one.groups.items()}

    async def doors(self, wishes: Mapping[bytes, int]) -> dict[bytes, Door]:
        """See `move_doors`."""
        return {group: door for doors in await self._ask_all(METHOD_DOORS, wishes, dict[bytes, Door], QUICK_MS) for group, door in doors.items()}

    async def return_records(self, request: ReturnRequest) -> Returned:
        """The partition's leader appends the next part of it to the source."""
        answers = await self._ask_all(METHOD_RETURN, request, list[Returned], SLOW_MS)
        return next((found[0] for found in answers if found), Returned(request.cursor, error="the partition has no leader here"))

    async def _ask_all(self, method: str, question: object, kind: type[_Answer], timeout_ms: int) -> list[_Answer]:
        async def ask(node: int) -> bytes | None:
            if node == self.context.node_id:
                return await self._methods[method](node, _encode(question))
            try:
                return await self.context.links.call(node, method, _encode(question), timeout_ms)
            except OSError:
                return None

        answers = await asyncio.gather(*map(ask, sorted(self.context.alive())))
        return [_decode(answer, type=kind) for answer in answers if answer is not None]

    async def _serve_report(self, _sender: int, payload: bytes) -> bytes:
        running = self.running.get(_decode(payload, type=str))
        report = NodeReport([], [])
        if running is not None:
            report = NodeReport(running.partitions(), [problem for job in running.jobs for problem in job.problems])
        for one in self._being_promoted():
            if one.leadership()[1]:
                report.partitions.append(PartitionStatus(one.topic, one.index, State.PROMOTING, one.high_watermark, lag=0, lag_ms=0))
        return _encode(report)

    async def _serve_promoted(self, _sender: int, _payload: bytes) -> bytes:
        def is_open(partition: Partition) -> bool:
            state = partition.copy_state
            return partition.leadership()[1] and not state.closed if partition.config.closed else state.phase == PROMOTED

        return _encode([one.group_id for one in self._being_promoted() if is_open(one)])

    async def _serve_groups(self, _sender: int, payload: bytes) -> bytes:
        name, topics = _decode(payload, type=tuple[str, list[str]])
        running = self.running.get(name)
        return _encode(await running.groups.copy(topics, last=True) if running is not None else GroupsReport())

    async def _serve_compare(self, _sender: int, payload: bytes) -> bytes:
        name, group, offset = _decode(payload, type=tuple[str, bytes, int])
        partition = self.context.partitions.get(GroupId(group))
        if partition is None or not partition.leadership()[1]:
            return _encode([])
        try:
            mirror = find_mirror(self.context.image(), name)
            handover = mirror.handovers.get(partition.topic) if partition.topic in mirror.promoted else None
            with Source(mirror) as source:
                return _encode([await compare(source, partition, offset, self.context.clock, handover)])
        except (SourceError, KafkaError) as error:
            return _encode([Comparison(offset, offset, error=str(error))])

    async def _serve_offsets(self, _sender: int, payload: bytes) -> bytes:
        try:
            return _encode(await own_groups(self.context, set(_decode(payload, type=list[str]))))
        except KafkaError:
            return _encode(OwnGroups(0, {}))  # the asking node reports the missing shards

    async def _serve_doors(self, _sender: int, payload: bytes) -> bytes:
        return _encode(move_doors(self.context.partitions, _decode(payload, type=dict[bytes, int])))

    async def _serve_return(self, _sender: int, payload: bytes) -> bytes:
        request = _decode(payload, type=ReturnRequest)
        partition, mirror = self.context.partitions.get(GroupId(request.group)), self.context.image().mirrors.get(request.mirror)
        if mirror is None or partition is None or not partition.leadership()[1]:
            return _encode([])
        with Source(mirror) as source:
            return _encode([await Returning(source, partition, request).run(self.context.clock)])
