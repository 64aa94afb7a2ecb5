"""An object store in virtual time. The seed decides which requests are slow, which fail, and which take effect but lose their reply."""

import asyncio

from broker.remote.access import BucketAccess
from broker.remote.bucket import BucketError
from tests.simulation.invariants import Broken
from tests.support.buckets import MemoryBucket

FAST_S = 0.002
SLOW_S = 3


class SimBucket(MemoryBucket):
    """Shared by all nodes. `refused`: writes to names that begin with it fail. `hangs`: no request ends. `calls`: how many have begun."""

    url = "s3://simulated/it"

    def __init__(self, scheduler, counts, failure_rate):
        super().__init__()
        self.scheduler = scheduler
        self.counts = counts
        self.failure_rate = failure_rate
        self.refused = None
        self.hangs = False
        self.calls = 0

    def access(self, limits):
        return BucketAccess(lambda _: self, self.on_thread, limits)

    def without_faults(self):
        """The same objects, for checks. Reading them draws no random number."""
        return MemoryBucket(self.objects)

    def _maybe_fail(self, fault):
        if self.scheduler.random.random() < self.failure_rate:
            self.counts[fault] += 1
            raise BucketError("timeout")

    def reply(self, value=None):
        self._maybe_fail("bucket_reply_lost")
        return value

    def create(self, name, data):
        if self.refused is not None and name.startswith(self.refused):
            raise BucketError("refused")
        self._maybe_fail("bucket_write_failed")
        self.scheduler.trace(f"write {name} {len(data)}")
        return super().create(name, data)

    def put(self, name, data):
        if not self.create(name, data):
            raise Broken(f"Overwritten: {name}")

    def get(self, name, start=0, end=None):
        self._maybe_fail("bucket_read_failed")
        return super().get(name, start, end)

    def delete(self, names):
        for name in names:
            self.scheduler.trace(f"delete {name}")
            self.counts["objects_deleted"] += 1
            super().delete([name])

    async def on_thread(self, work):
        self.calls += 1
        while self.hangs:
            await asyncio.sleep(1)
        random = self.scheduler.random
        slow = random.random() < self.failure_rate / 2
        self.counts["bucket_slow"] += slow
        longest_s = SLOW_S if slow else FAST_S
        await asyncio.sleep(random.uniform(0, longest_s))
        found = work()
        await asyncio.sleep(random.uniform(0, longest_s))
        return found
