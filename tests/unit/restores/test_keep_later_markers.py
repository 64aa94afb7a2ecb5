"""A transaction ends while `backup restore --keep-later` copies its records. Two real partitions, with their Raft groups in memory."""

import asyncio

import pytest

from broker.metadata.records import Later, Seam
from broker.partition.config import TopicConfig
from broker.restores.cluster.replaced import Chunk, PresentProducer
from broker.restores.copy.appending import LaterCopy, LaterSource
from broker.restores.copy.filling import Filler
from broker.restores.plan.facts import Bounds
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.control import markers_of
from tests.unit.partition.fakes import TOPIC_ID
from tests.unit.partition.test_transactions import Verified, transactional

CALLS = ("first read", "read of the record", "read of the end", "last read", "list of producers")
"""What the copy asks of the replaced partition, if nothing is appended there meanwhile."""


class Race:
    """Answers the copy's calls to the replaced partition. The coordinator sends its marker while the answer to one of them is on its way."""

    def __init__(self, during, commit):
        self.replaced = Verified()
        self.replaced.lead()
        self.replaced.write(transactional(0))
        self.restored = Verified()
        self.restored.partition.configure(TopicConfig(mirror="restore"))
        self.restored.lead()
        self.calls = []
        self.is_confirmed = False
        self._calls_before_marker = CALLS.index(during) + 1
        self._commit = commit

    def send_marker(self):
        """As a coordinator does, it asks the replaced partition first."""
        answers = self.replaced.mark(self._commit) + self.restored.mark(self._commit)
        self.is_confirmed = [one.error for one in answers] == [ErrorCode.NONE, ErrorCode.NONE]

    def _answer(self, answer):
        self.calls.append(answer)
        if len(self.calls) == self._calls_before_marker:
            self.send_marker()
        return answer

    async def read(self, _partition, offset):
        found = self.replaced.read(offset)
        return self._answer(Chunk(b"".join(found.chunks), Bounds(0, found.high_watermark)))

    async def producers(self, _partition):
        producers = self.replaced.partition.producers
        return self._answer([PresentProducer(one, producers.applied[one.producer_id].last_offset) for one in producers.describe()])

    async def on_thread(self, work):
        return work()

    async def copy(self):
        partition = self.restored.partition
        writer = partition.copy_writer()
        filler = Filler(partition, writer, wanted=lambda: True, hold_ms=lambda _: 0)
        later = Later(TOPIC_ID, (Seam(cut_offset=0, start_offset=0, aligned=True, returned_end=0),))
        copying = asyncio.create_task(LaterCopy(partition, writer, filler, LaterSource(self, self, later, committed=())).run())
        while not copying.done():
            self.restored.settle()
            await asyncio.sleep(0)
        await copying


@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("during", CALLS)
async def test_a_marker_is_copied_or_else_refused_until_it_can_be_stored(during, commit):
    race = Race(during, commit)
    await race.copy()
    was_confirmed = race.is_confirmed
    if not was_confirmed:
        race.send_marker()
    found = race.restored.read(0)
    assert race.is_confirmed
    assert {offset: end.commit for offset, end in markers_of(found.chunks).items()} == {1: commit}
    assert found.last_stable_offset == found.high_watermark == 2
    assert was_confirmed == (CALLS.index(during) < CALLS.index("last read"))
