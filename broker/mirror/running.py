"""One mirror on one node: its periodic work, and what the node reports about it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from broker.io.tasks import OneAtATime
from broker.metadata.image import TopicImage
from broker.metadata.mirrors import Mirror
from broker.mirror.belongings import Belongings
from broker.mirror.connection import SourceError
from broker.mirror.context import MirrorContext
from broker.mirror.copy import Copy
from broker.mirror.fetching import Fetcher
from broker.mirror.following import follow_acls, follow_topics, make_plan, refusals
from broker.mirror.groups import GroupCopier
from broker.mirror.source import Source
from broker.mirror.status import TEXTS_MAX, PartitionStatus, texts_of
from chronik._kafka.errors import KafkaError

ROUND_MS = 5_000
REST_FACTOR, REST_MS_MAX = 10, 60_000
"""Work that takes long, because there are thousands of topics or groups, is repeated less often."""
PATIENCE_MS = 15_000
"""Trouble that ends sooner, such as an election, is no problem for health checks."""
LAGGING_MS = 60_000


class Repeated:
    """Runs `work` again and again, one at a time. `problems`: what it returned or raised last."""

    def __init__(self, context: MirrorContext, work: Callable[[], Awaitable[list[str] | None]]) -> None:
        self._context = context
        self._work = work
        self._round = OneAtATime(context.tasks.spawn)
        self._next_ms = 0
        self._fine_ms = context.clock.now_ms()
        self.problems: list[str] = []

    @property
    def lasting_problems(self) -> list[str]:
        return self.problems if self._context.clock.now_ms() - self._fine_ms > PATIENCE_MS else []

    def maybe_start(self, at_once: bool = False) -> None:
        if at_once or self._context.clock.now_ms() >= self._next_ms:
            self._round.maybe_start(self._run)

    async def _run(self) -> None:
        clock = self._context.clock
        began_ms = clock.now_ms()
        try:
            self.problems = (await self._work() or [])[:TEXTS_MAX]
        except (SourceError, KafkaError) as error:
            self.problems = [str(error)]
        finally:
            self._next_ms = clock.now_ms() + min(max(ROUND_MS, REST_FACTOR * (clock.now_ms() - began_ms)), REST_MS_MAX)
        if not self.problems:
            self._fine_ms = clock.now_ms()


class RunningMirror:
    """Valid for one address and login of the source."""

    def __init__(self, context: MirrorContext, mirror: Mirror) -> None:
        self._context = context
        self._topics: Sequence[TopicImage] = ()
        self.mirror = mirror
        self.source = Source(mirror)
        self.fetcher = Fetcher(context, mirror, self.source)
        self.groups = GroupCopier(context, self.source)
        self._look_up = Repeated(context, self.fetcher.look_up)
        self.jobs = (Repeated(context, self._follow), Repeated(context, self._copy_groups))

    def configure(self, mirror: Mirror, topics: Sequence[TopicImage]) -> None:
        """`topics`: its copies, without those that are being promoted."""
        self.mirror, self._topics = mirror, topics
        self.fetcher.configure(mirror)

    def run(self) -> None:
        self._find_copies()
        if self.mirror.detached:
            return
        self._look_up.maybe_start(at_once=self.fetcher.lacks_leaders)
        for job in self.jobs:
            job.maybe_start()

    def _find_copies(self) -> None:
        """Keep one `Copy` for each partition that this node leads."""
        copies, led = self.fetcher.copies, set()
        for topic in self._topics:
            for image in topic.partitions:
                partition = self._context.partitions.get(image.group_id)
                if partition is None or topic.origin is None or (writer := partition.copy_writer()) is None:
                    continue
                led.add(image.group_id)
                if image.group_id not in copies or copies[image.group_id].writer is not writer:
                    copies[image.group_id] = Copy(partition, writer, topic.origin.source_id, self._context.wall_time_ms)
        for group in copies.keys() - led:
            copies.pop(group).wait("the copy has ended")

    async def _follow(self) -> list[str]:
        context, mirror = self._context, self.mirror
        if mirror.paused or context.controller.controller_id != context.node_id:
            return []
        refused = await follow_topics(context, mirror, await make_plan(context, mirror, self.source, await self.source.topics()))
        await follow_acls(context, mirror, self.source)
        if not mirror.promoted:
            await Belongings(context, mirror, self.source).copy()  # `promote` shows the notes
        return refusals(refused)

    async def _copy_groups(self) -> list[str]:
        if self.mirror.paused or not self._topics:
            return []
        report = await self.groups.copy([topic.name for topic in self._topics], last=False)
        failed = report.failed | dict.fromkeys(report.running, "it has members here, and is behind the source")
        return [f"the offsets of group {group} are not copied: {reason}" if group else reason for group, reason in failed.items()]

    def gaps(self) -> list[str]:
        copies = (copy for copy in self.fetcher.copies.values() if copy.gap and copy.partition.leadership()[1])
        return texts_of((copy.status(self.mirror.paused), copy.gap) for copy in copies)

    def partitions(self) -> list[PartitionStatus]:
        return [copy.status(self.mirror.paused) for copy in self.fetcher.copies.values() if copy.partition.leadership()[1]]
