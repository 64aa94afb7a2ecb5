"""Whole nodes give a promoted topic back to a simulated source, while they are killed, frozen and cut off.

`CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1).
"""

from itertools import count

import pytest

from broker.coordinator.groups.offsets import CommitRequest
from broker.coordinator.groups.records import StoredOffset
from broker.metadata.operations.operations import ConfigChange, RestoreTopic, SetConfigs
from broker.mirror.positions import GroupOffsets, Offset
from broker.mirror.reverting import RevertRequest
from broker.mirror.service import Mirrors
from broker.partition.partition import Partition
from broker.settings.broker import KEEP_DELETED
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import find_coordinator, init_producer_id, offset_commit, produce
from chronik._kafka.records.batch import HEADER, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker, marker_batch
from chronik._kafka.records.reader import Record, read_batch
from tests.simulation.mirrors.move import TRANSACTIONS, Move, restored
from tests.simulation.mirrors.source import GROUP, TOPIC
from tests.simulation.seeds import SEEDS
from tests.simulation.whole.events import Events
from tests.simulation.whole.process import WALL_MS

pytestmark = pytest.mark.area("jobs")


class Writes:
    """The requests of a revert, for a `SimSource`. It checks sequence numbers like Kafka."""

    def __init__(self, source):
        self.source, self.ids, self.batches = source, count(5000), {}
        self.after_append = lambda: None
        self.commit_error = 0
        served = (
            (produce.ProduceRequest, 9, self.produce),
            (init_producer_id.InitProducerIdRequest, 4, lambda _: init_producer_id.InitProducerIdResponse(producer_id=next(self.ids))),
            (find_coordinator.FindCoordinatorRequest, 3, lambda _: find_coordinator.FindCoordinatorResponse(node_id=1)),
            (offset_commit.OffsetCommitRequest, 8, self.commit),
        )
        source._served.update({one[0].api_key: one for one in served})

    def produce(self, request):
        (data,) = request.topic_data[0].partition_data
        log, (*_, producer, _, first, records) = self.source.logs[data.index], HEADER.unpack_from(data.records)
        known, span = self.batches.setdefault((data.index, producer), {}), (first, first + records)
        if span not in known and (not known or first == max(known)[1]):
            known[span] = log.end
            log.append(bytearray(data.records))
            self.after_append()
        error = 0 if span in known else ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
        result = produce.PartitionProduceResponse(index=data.index, error_code=error, base_offset=known.get(span, -1))
        return produce.ProduceResponse(responses=[produce.TopicProduceResponse(name=TOPIC, partition_responses=[result])])

    def commit(self, request):
        results = []
        for one in request.topics[0].partitions:
            if not self.commit_error:
                self.source.logs[one.partition_index].committed = one.committed_offset
            results.append(offset_commit.OffsetCommitResponsePartition(partition_index=one.partition_index, error_code=self.commit_error))
        return offset_commit.OffsetCommitResponse(topics=[offset_commit.OffsetCommitResponseTopic(name=TOPIC, partitions=results)])


class Moved:
    """A promoted topic with two partitions. `acknowledged` has the values that clients have written here, by partition and offset."""

    def __init__(self, move, force):
        self.move, self.nodes, self.logs = move, move.cluster.nodes, move.source.logs
        self.writes, self.values = Writes(move.source), (b"%d" % number for number in count())
        self.acknowledged = [{}, {}]
        for log in self.logs:
            move.write(log, 3)
        if force:
            move.write(self.logs[0], transactional=True)
        move.create()
        move.wait_for_copy()
        move.wait(lambda: move.promote(force=force).get("promoted"))
        move.wait(lambda: not move.cluster.why_not_settled())

    def leader(self, number):
        group = self.move.groups[number]
        return self.move.wait(lambda: [one for one in self.nodes.values() if one.serving and one.partitions[group].leadership()[1]])[0]

    def call(self, number, work):
        """Run `work(partition, done)` on the leader, and return its result."""
        process, results = self.leader(number), []
        process.clock.run(lambda: work(process.partitions[self.move.groups[number]], lambda *found: results.append(found[0])))
        return self.move.wait(lambda: results)[0]

    def append(self, number, partition, done=lambda _: None, producer=(-1, -1, -1)):
        value = next(self.values)

        def answered(result):
            if not result.error:
                self.acknowledged[number][result.base_offset] = value
            done(result)

        partition.append(memoryview(build_batch([Record(0, WALL_MS, b"k", value)], producer=producer)), -1, answered)

    def write(self, number, **flags):
        return self.call(number, lambda partition, done: self.append(number, partition, done, **flags)).error

    def keep_writing(self):
        """A producer that nobody has stopped tries every replica."""
        for number, group in enumerate(self.move.groups):
            for process in self.nodes.values():
                if process.serving and (partition := process.partitions.get(group)):
                    process.clock.run(lambda number=number, partition=partition: self.append(number, partition))
        self.move.scheduler.at(250_000, self.keep_writing)

    def commit(self, offsets):
        ((process, machine),) = [(one, machine) for one in self.nodes.values() for machine in one.member.coordination.groups.leading()]
        topic_id, results = process.image.topics[TOPIC].topic_id, []
        stored = {(TOPIC, number): StoredOffset(offset, -1, "", -1, -1, topic_id) for number, offset in offsets.items()}
        process.clock.run(lambda: machine.commit(CommitRequest(GROUP, -1, "", None, stored), results.append, results.append))
        assert not any(self.move.wait(lambda: results)[0].values())

    def attempt(self, **flags):
        return self.move.ask("revert", "old", RevertRequest(quiet_ms=100, **flags))

    def revert(self, **flags):
        """An answer may be lost, so a refusal because all is back counts, too."""
        self.move.wait(lambda: (found := self.attempt(**flags)).get("done") or "is back in the source" in found.get("error", ""))

    def check(self):
        """The source has each record of this cluster once, in order. That includes all that were acknowledged."""
        for number, log in enumerate(self.logs):
            ours = [record for base, rest in self.move.batches(number) for record in read_batch(restored(base, rest))]
            theirs = [record for one in log.batches for record in read_batch(one.data)]
            assert [record.value for record in theirs] == [record.value for record in ours]
            assert self.acknowledged[number].items() <= {record.offset: record.value for record in ours}.items()


@pytest.fixture
def moved(begin):
    def moved(seed=2, nodes=1, force=False, **settings):
        move = begin(seed, nodes, (0, 0), {"log.cleaner.backoff.ms": "1000"})
        move.source.settings.update({name.replace("_", "."): value for name, value in settings.items()})
        return Moved(move, force)

    return moved


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
def test_an_operator_who_hesitates_among_faults(moved, seed):
    moved = moved(seed, 3)
    move, events = moved.move, Events(moved.move.cluster)
    moved.keep_writing()
    move.run_for(3)
    offsets = {number: move.random.choice(sorted(found)) for number, found in enumerate(moved.acknowledged)}
    moved.commit(offsets)

    def after_append():
        """The node that has sent the records, or the one that would store the cursor, dies before the answer."""
        if events.active and move.random.random() < 0.5:
            move.scheduler.at(1, events.kill)

    moved.writes.after_append = after_append
    events.kinds = [events.kill, events.kill_all, events.freeze, events.isolate, events.restart_orderly, *[lambda: None] * 14]
    events.start()
    for _ in range(2):
        move.wait(lambda: moved.attempt() and move.status().get("closed_topics"))
        if move.random.random() < 0.5 and moved.attempt().get("done"):
            break
        if not move.wait(lambda: move.status().get("name") and move.status()).get("promoted_topics", True):
            break
        move.wait(lambda: (found := moved.attempt(cancel=True)).get("done") or "no such unfinished" in found.get("error", ""))
        move.run_for(2)
    moved.revert()
    events.heal()
    move.wait(lambda: not move.cluster.why_not_settled())
    move.run_for(2)
    moved.check()
    assert [log.committed for log in moved.logs] == list(offsets.values())


@pytest.mark.slow
def test_a_new_leader_with_old_metadata_refuses_writes(moved, monkeypatch):
    moved = moved(nodes=3)
    assert not moved.write(0)
    first, configure = moved.leader(0), Partition.configure
    stale = [one.partitions[moved.move.groups[0]] for one in moved.nodes.values() if one is not first]
    monkeypatch.setattr(Partition, "configure", lambda self, config: self in stale or configure(self, config))
    moved.revert()
    first.crash()
    assert moved.write(0) == moved.call(0, lambda partition, done: partition.advance_log_start(1, done)) == ErrorCode.POLICY_VIOLATION
    moved.check()


@pytest.mark.interpreted("passes a stand-in for TransactionGate")
def test_a_transaction_that_is_open_at_the_closing_can_end(moved):
    moved = moved()

    def begin_transaction(partition, done):
        partition._appender._gate = type("Gate", (), {"is_verified": lambda *_: True, "ended": lambda *_: None})()
        partition.append_prepared([build_batch([Record(0, WALL_MS, b"k", b"late")], producer=(9, 0, 0), attributes=TRANSACTIONAL_BIT)], done)

    assert not moved.call(0, begin_transaction).error
    moved.move.wait(lambda: "open transaction" in str(moved.attempt()["waiting"]))
    assert not moved.call(0, lambda partition, done: partition.append_marker(Marker(9, 0, 0, True), done)).error
    moved.revert()
    assert [record.value for record in read_batch(moved.logs[0].batches[-1].data)] == [b"late"]


def test_a_revert_that_is_cancelled_after_records_were_sent(moved):
    moved = moved()
    assert not moved.write(0, producer=(9, 0, 0))
    moved.commit({0: 4})
    moved.writes.commit_error = ErrorCode.GROUP_AUTHORIZATION_FAILED
    moved.move.wait(lambda: "GROUP_AUTHORIZATION_FAILED" in str(moved.attempt()["waiting"]))
    moved.revert(cancel=True)
    assert moved.move.ask("checked_status", "old", "")["missing"] == []
    assert moved.write(0, producer=(9, 0, 5)) and not moved.write(0, producer=(9, 0, 1))  # the producer is still known
    moved.writes.commit_error = 0
    moved.revert()
    moved.check()
    assert moved.logs[0].committed == 4


def test_a_transaction_that_only_the_source_commits_is_a_difference(moved):
    moved = moved(force=True)
    moved.logs[0].append(marker_batch(Marker(TRANSACTIONS, 0, 77, True), WALL_MS))
    assert moved.move.ask("checked_status", "old", "")["missing"] == ["copied-0 was promoted without the source's offsets 3 to 4"]
    assert "from offset 3 on are not here" in moved.attempt()["error"]
    assert not moved.write(0)
    moved.revert(keep_diverged=True)
    assert moved.logs[0].end == 6


def test_offsets_that_have_expired_in_the_source_come_back(moved):
    moved = moved()
    moved.commit({0: 2})
    for log in moved.logs:
        log.committed = -1
    moved.revert()
    assert [log.committed for log in moved.logs] == [2, 0]


def test_a_share_group_does_not_hold_up_a_revert_to_an_old_source(moved, monkeypatch):
    async def group_offsets(*_):
        return {"workers": GroupOffsets(True, False, {(TOPIC, 0): Offset(2)})}

    moved = moved()
    monkeypatch.setattr(Mirrors, "group_offsets", group_offsets)
    assert "share group workers stays here" in moved.attempt(dry_run=True)["warnings"][0]
    assert "share group workers stays here" in moved.attempt(dry_run=True)["left_behind"][0]
    moved.revert()


def test_a_reverted_topic_opens_if_it_is_restored_without_its_mirror(moved):
    moved = moved()
    move = moved.move

    def submit(operation):
        move.cluster.administrator.ask(lambda process: process.node.base.controller.submit(operation, 5_000), lambda _: None)

    submit(SetConfigs(4, "", (ConfigChange(KEEP_DELETED, "600000"),)))
    moved.revert()
    assert move.ask("delete", "old", True)["deleted_topics"] == [TOPIC]
    submit(RestoreTopic(TOPIC))
    move.wait(lambda: move.groups and moved.nodes[1].image.topics[TOPIC].origin is None)
    assert not moved.write(0)


def test_deleted_records_need_consent_before_the_closing(moved):
    moved = moved()
    assert not moved.write(1) and moved.attempt(dry_run=True)["warnings"] == []
    assert not moved.call(1, lambda partition, done: partition.advance_log_start(4, done))
    text = "copied-1: the offsets 3 to 3 were deleted here, and do not reach the source"
    assert text in moved.attempt()["error"] and not moved.write(1)
    assert moved.attempt(dry_run=True, accept_loss=True)["warnings"] == [text]
    moved.revert(accept_loss=True)
    assert moved.logs[1].end == 4


def test_records_that_the_source_would_delete_need_consent_before_the_closing(moved):
    moved = moved(retention_ms="-1")
    old = build_batch([Record(0, WALL_MS - 10 * 86_400_000, None, b"old")])
    assert not moved.call(1, lambda partition, done: partition.append(memoryview(old), -1, done)).error
    assert not moved.write(0) and moved.attempt(dry_run=True)["warnings"] == []
    moved.move.source.settings["retention.ms"] = "604800000"
    refusal = moved.attempt()["error"]
    assert refusal.startswith("copied-1: the source may delete records") and not moved.write(1)
    moved.revert(accept_loss=True)
    moved.check()


@pytest.mark.parametrize("way_back", [True, False])
def test_new_tombstones_stay_as_long_as_the_mirror(moved, way_back):
    moved = moved(cleanup_policy="compact", delete_retention_ms="1000", segment_ms="1000", min_cleanable_dirty_ratio="0")
    tombstone = build_batch([Record(0, WALL_MS, b"1-0", None)])
    assert not moved.call(0, lambda partition, done: partition.append(memoryview(tombstone), -1, done)).error
    assert way_back or "error" not in moved.move.ask("delete", "old", False)
    while moved.nodes[1].member.cleaning.passes < 4:
        assert not moved.write(0)
        moved.move.run_for(3)
    here = {record.key: record.value for base, rest in moved.move.batches(0) for record in read_batch(restored(base, rest))}
    assert (b"1-0" in here) == way_back
    if way_back:
        moved.revert()
        assert {record.key: record.value for one in moved.logs[0].batches for record in read_batch(one.data)} == here


def test_a_forced_promotion_while_partitions_have_no_leader(moved, monkeypatch):
    async def no_reports(*_):
        return []

    promote = Move.promote

    def unanswered(move, **flags):
        with monkeypatch.context() as patch:
            patch.setattr(Mirrors, "reports", no_reports)
            return promote(move, **flags)

    monkeypatch.setattr(Move, "promote", unanswered)
    moved = moved(force=True)
    assert moved.nodes[1].image.mirrors["old"].handovers[TOPIC].ends == (3, 3)
    moved.logs[1].start = 2
    assert not moved.write(1)
    moved.revert(keep_diverged=True)
    assert moved.logs[1].end == 4
