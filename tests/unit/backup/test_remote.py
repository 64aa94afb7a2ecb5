"""The owner check, retries and pins of `broker/remote`."""

from types import SimpleNamespace

import pytest

from broker.remote.bucket import BucketError
from broker.remote.limits import DEFAULT_LIMITS
from broker.remote.owner import Owner, read_owner, write_owner
from broker.remote.ownership import Deputy, NotOwner, Ownership, needs_record
from broker.remote.pins import Pinned, Pins
from broker.remote.store import DELETES_PER_CHECK, Store
from tests.support.buckets import FixedOwner, MemoryBucket, requests_to, store_of
from wal.troubles import Troubles

RECORDS = {
    # known, lease over, seen token, needs a record
    "a deletion during the lease": (True, False, "newest", False),
    "a deletion after another node's record": (True, False, "older", False),
    "an unknown token during the lease": (False, False, "older", True),
    "an unknown token after the lease": (False, True, "older", True),
    "the first check of a node": (True, True, "", True),
    "nobody has renewed the lease": (True, True, "newest", True),
    "another node has renewed the lease": (True, True, "older", False),
}


@pytest.mark.parametrize(("known", "lease_over", "seen_token", "needed"), RECORDS.values(), ids=RECORDS)
def test_a_change_needs_a_known_owner_record_of_this_lease(known, lease_over, seen_token, needed):
    assert needs_record("newest", known=known, lease_over=lease_over, seen_token=seen_token) == needed


class Clock:
    def __init__(self):
        self.time_ms = 0

    def now_ms(self):
        return self.time_ms


class OwnTokens:
    """Implements `Claims` for a cluster that knows only its own records."""

    def knows(self, owner):
        return owner.cluster_id == "own"

    async def successor(self, newest, force):
        if newest is not None and not self.knows(newest) and not force:
            raise NotOwner("it was taken over")
        number = newest.number + 1 if newest else 1
        return Owner(number, f"token {number}", "own", "own", "")


async def test_a_takeover_stops_deletions_at_once_and_uploads_after_the_lease():
    bucket, clock = MemoryBucket(), Clock()
    requests = requests_to(bucket)
    uploader, deleter = (Ownership(requests, OwnTokens(), clock, Troubles()) for _ in range(2))
    for ownership in (uploader, deleter):
        await Store(requests, ownership).put("data/first", b"")
    write_owner(bucket, Owner(read_owner(bucket).number + 1, "foreign", "other", "own", ""))

    with pytest.raises(NotOwner, match="nothing is written to memory:: it was taken over"):
        await Store(requests, deleter).delete(["data/first"])
    await Store(requests, uploader).put("data/second", b"")
    clock.time_ms += DEFAULT_LIMITS.lease_ms
    with pytest.raises(NotOwner):
        await Store(requests, uploader).put("data/third", b"")
    assert [one.name for one in bucket.list("data")] == ["data/first", "data/second"]

    await deleter.take_over()
    await Store(requests, deleter).delete(["data/first"])
    assert [one.name for one in bucket.list("data")] == ["data/second"]


async def test_a_node_that_saves_for_the_controller_checks_the_owner_and_claims_nothing():
    bucket, clock = MemoryBucket(), Clock()
    requests = requests_to(bucket)
    store = Store(requests, Deputy(requests, OwnTokens(), clock, Ownership(requests, OwnTokens(), clock, Troubles())))
    with pytest.raises(BucketError, match="the same storage on all nodes"):
        await store.put("data/into a lost mount", b"")
    assert (bucket.list("data"), read_owner(bucket)) == ([], None)

    write_owner(bucket, controllers := Owner(1, "token 1", "own", "own", ""))
    for name in ("first", "second"):
        await store.put(f"data/{name}", b"")
        clock.time_ms += DEFAULT_LIMITS.lease_ms
    assert read_owner(bucket) == controllers

    write_owner(bucket, Owner(2, "foreign", "other", "own", ""))
    with pytest.raises(NotOwner):
        await store.put("data/third", b"")
    assert [one.name for one in bucket.list("data")] == ["data/first", "data/second"]


CHANGES = {
    "put": lambda store: store.put("new", b"", retries=1),
    "write": lambda store: store.write(lambda bucket: bucket.create("new", b"")),
    "delete": lambda store: store.delete(["old"]),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
async def test_no_change_passes_a_failed_owner_check(change):
    bucket, owner = MemoryBucket({"old": b""}), FixedOwner()
    owner.refusal = "not ours"
    with pytest.raises(BucketError, match="not ours"):
        await change(store_of(bucket, owner=owner))
    assert bucket.requests == 0


async def test_a_long_deletion_checks_the_owner_again():
    owner = FixedOwner()
    await store_of(MemoryBucket(), owner=owner).delete([str(number) for number in range(DELETES_PER_CHECK + 1)])
    assert owner.checks == [True, True]


async def test_an_upload_is_repeated_only_on_request_and_counts_once():
    bucket = MemoryBucket()
    store = store_of(bucket)
    bucket.fails_at = 1
    with pytest.raises(BucketError):
        await store.put("first", b"123")
    bucket.fails_at = 2
    await store.put("second", b"1234", retries=1)
    assert (bucket.requests, store.written_bytes) == (3, 4)


async def test_nothing_is_pinned_without_backups():
    pins = Pins(SimpleNamespace(), Clock())
    assert (await pins.deletable_below(b"group", 7), (await pins.current()).topics(), pins.logs_pinned) == (7, set(), False)


async def test_a_prefix_that_seems_to_have_no_backups_is_asked_again():
    answers = [Pinned({}), Pinned({}, histories=frozenset({7}))]
    pins = Pins(store_of(MemoryBucket()), Clock(), lambda _: answers.pop(0))
    assert [await pins.spares_orphans() for _ in range(3)] == [False, True, True]


async def test_pinned_offsets_limit_deletions_and_are_read_again_later():
    group, clock = b"t" * 16 + bytes(4), Clock()
    pinned = {group: 5}
    pins = Pins(store_of(MemoryBucket()), clock, lambda _: Pinned(dict(pinned)))
    assert [await pins.deletable_below(group, offset) for offset in (3, 9)] == [3, 5]
    assert await pins.deletable_below(b"in no backup yet", 9) == 0
    assert (await pins.current()).topics() == {b"t" * 16}
    pinned[group] = 8
    assert await pins.deletable_below(group, 9) == 5
    clock.time_ms += DEFAULT_LIMITS.pins_fresh_ms
    assert await pins.deletable_below(group, 9) == 8


async def test_a_topic_is_pinned_as_soon_as_its_first_backup_is_published():
    pinned = {b"t" * 16 + bytes(4): 0}
    pins = Pins(store_of(MemoryBucket()), Clock(), lambda _: Pinned(dict(pinned)))
    assert (await pins.current()).topics() == {b"t" * 16}
    pinned[b"u" * 16 + bytes(4)] = 0
    assert (await pins.current()).topics() == {b"t" * 16, b"u" * 16}


def test_the_pin_on_the_logs_ends_by_itself():
    clock = Clock()
    pins = Pins(SimpleNamespace(), clock)
    pins.pin_logs(10)
    clock.time_ms = 9
    assert pins.logs_pinned
    clock.time_ms = 10
    assert not pins.logs_pinned
