"""A bucket in memory, and the ways to reach one without threads."""

from broker.config import RemoteConfig
from broker.memory import MemoryBudget
from broker.remote.access import BucketAccess
from broker.remote.bucket import BucketError, MissingObject, Stored
from broker.remote.limits import DEFAULT_LIMITS
from broker.remote.requests import Requests
from broker.remote.store import Store


class MemoryBucket:
    """The request with the number `fails_at` takes effect, but its reply is lost. Buckets with the same `objects` are views of one store."""

    url = "memory://"

    def __init__(self, objects=None):
        self.objects = {} if objects is None else objects
        self.requests = 0
        self.fails_at = 0

    def reply(self, value=None):
        self.requests += 1
        if self.requests == self.fails_at:
            raise BucketError("lost reply")
        return value

    def create(self, name, data):
        return self.reply(self.objects.setdefault(name, data) == data)

    def put(self, name, data):
        assert self.create(name, data), f"{name} is written twice, with different bytes"

    def get(self, name, start=0, end=None):
        if name not in self.objects:
            raise MissingObject(name)
        return self.reply(self.objects[name][start:end])

    def list(self, folder, after=""):
        start = folder.rstrip("/") + "/"
        return self.reply([Stored(name, 0, 0) for name in sorted(self.objects) if name.startswith(start) and name > after])

    def folders(self, folder):
        return sorted({one.name.removeprefix(f"{folder}/").partition("/")[0] for one in self.list(folder)})

    def delete(self, names):
        for name in names:
            self.reply(self.objects.pop(name, None))


class FixedOwner:
    """An owner check that passes unless there is a `refusal`. `checks`: whether each one was fresh."""

    def __init__(self):
        self.refusal = ""
        self.checks = []

    async def check(self, *, fresh):
        self.checks.append(fresh)
        if self.refusal:
            raise BucketError(self.refusal)


async def at_once(work):
    return work()


def access_to(bucket, limits=DEFAULT_LIMITS):
    return BucketAccess(lambda _: bucket, at_once, limits)


def requests_to(bucket, limits=DEFAULT_LIMITS):
    return Requests(RemoteConfig(url=bucket.url), access_to(bucket, limits), MemoryBudget(1 << 30))


def store_of(bucket, limits=DEFAULT_LIMITS, owner=None):
    return Store(requests_to(bucket, limits), owner or FixedOwner())
