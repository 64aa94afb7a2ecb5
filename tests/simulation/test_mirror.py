"""Scenes in which whole nodes mirror a simulated source. Faults are in the workload `mirrors`."""

import pytest

from broker.metadata.mirrors import NOTHING_SELECTED, Mirror
from broker.metadata.operations.mirrors import ChangeMirror
from broker.mirror.groups import _store_shares
from broker.mirror.positions import share_positions
from broker.mirror.queues import fitted
from broker.partition.shares import PackedProgress
from broker.shares.state.acknowledgements import Verdict
from chronik._kafka.protocol._generated import alter_share_group_offsets as alter
from chronik._kafka.records.batch import walk_header
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.simulation.mirrors.source import GROUP, TOPIC, SourceLog
from tests.simulation.whole.process import WALL_MS
from tests.unit.shares.bench import Bench, Member

pytestmark = pytest.mark.area("jobs")


@pytest.fixture
def move(begin):
    """One node, which has copied five batches of three records."""
    move = begin()
    for _ in range(5):
        move.write(move.source.logs[0], 3)
    move.create()
    move.wait_for_copy()
    return move


@pytest.mark.parametrize("harm", ["shorter", "grown again", "created again"])
def test_a_source_that_differs_stops_the_partition_for_good(move, harm):
    log, before = move.source.logs[0], move.batches(0)
    process = move.cluster.nodes[1]
    process.crash()
    if harm == "created again":
        move.source.topic_id = b"t" * 16
    else:
        log.elect(lost_batches=2)
    for _ in range(0 if harm == "shorter" else 4):
        move.write(log, 3)
    process.start()
    move.wait(lambda: move.status().get("state") == "stopped")
    assert ("created again" if harm == "created again" else "lost the records from offset 9 on") in move.status()["problems"][0]
    assert "error" in move.promote()
    move.source.up = False
    process.crash()
    process.start()
    move.wait(lambda: move.status().get("state") == "stopped")
    assert "mirror_stopped" in [problem.code for problem in process.node.health.problems()]
    assert move.batches(0) == before


def test_records_that_the_source_deletes_first_are_reported(move):
    log = move.source.logs[0]
    move.write(log, transactional=True)
    move.wait_for_copy()
    move.pause(True)
    move.end_transaction(log)
    move.wait(lambda: move.status()["lag"] == 1)
    move.write(log, 3)
    log.start = log.end
    move.pause(False)
    move.wait_for_copy()
    assert "offsets 16 to 19" in {problem.code: problem.reason for problem in move.cluster.nodes[1].node.health.problems()}["mirror_gap"]
    found = move.promote()
    assert found["promoted"] and found["warnings"] == ["copied-0: the source deleted the offsets 16 to 19 before they were copied"]


def test_records_that_the_source_thins_first_are_reported(move):
    log = move.source.logs[0]
    move.write(log, gap=2)
    move.wait_for_copy()
    log.intact = log.end + 4
    move.write(log, gap=4)
    move.wait_for_copy()
    assert move.promote()["warnings"] == ["copied-0: the source deleted the finished jobs among offsets 18 to 21 before they were copied"]


def test_own_retention_begins_with_the_promotion(move):
    move.source.settings["retention.ms"] = "1000"
    partition = move.cluster.nodes[1].partitions[move.groups[0]]
    move.wait(lambda: partition.config.retention_ms == 1000)
    move.run_for(15)
    assert partition.log_start_offset == 0
    move.source.logs[0].start = 4
    move.wait(lambda: partition.log_start_offset == 4)
    assert move.promote()["promoted"]
    move.wait(lambda: partition.log_start_offset == 15)


def test_a_forced_promotion_keeps_what_has_expired_since_the_source_was_lost(begin):
    move = begin()
    move.source.logs[0].append(build_batch([Record(0, WALL_MS - 10 * 86_400_000, None, b"last")]))
    move.create()
    move.wait_for_copy()
    move.source.up = False
    assert move.promote(force=True)["promoted"]
    move.run_for(15)
    partition = move.cluster.nodes[1].partitions[move.groups[0]]
    assert (partition.config.mirror, partition.log_start_offset) == ("", 0)


def test_a_copy_that_may_keep_deleted_keys_is_not_complete(begin):
    move = begin()
    move.source.settings = {"cleanup.policy": "compact", "delete.retention.ms": "10000"}
    move.write(move.source.logs[0])
    move.create()
    move.wait(lambda: move.ask("checked_status", "old", "")["complete"])
    move.pause(True)
    move.write(move.source.logs[0], gap=1)
    move.run_for(15)
    move.pause(False)
    move.wait_for_copy()
    assert not move.ask("checked_status", "old", "")["complete"]
    assert "may keep deleted keys" in move.promote()["error"]
    assert move.promote(force=True)["promoted"]


def test_own_compaction_keeps_long_gaps(begin):
    move = begin(seed=1)
    log, process = move.source.logs[0], move.cluster.nodes[1]
    move.cluster.is_compacted = lambda group: True
    move.source.settings = {"cleanup.policy": "compact"}
    for number in range(200):
        key = b"%d" % number if number % 50 == 0 else b"again"
        log.append(build_batch([Record(0, WALL_MS, key, bytes(900))]), gap=2**32 + 1 if number % 10 == 0 else 0)
    move.create()
    move.wait_for_copy()
    move.wait(lambda: len(move.batches(0)) < 100)
    process.crash()
    process.start()
    move.write(log)
    move.wait_for_copy()
    expected = move.source_batches(0)
    assert {*expected[::50], expected[199]} <= set(move.batches(0)) <= set(expected)


def test_promotion_refuses_while_the_source_is_used(move):
    log = move.source.logs[0]
    for tenth in range(30):
        move.scheduler.at(tenth * 100_000 + 1, lambda: move.write(log, transactional=True))
    assert "topic copied is still written to" in move.promote()["error"]
    move.run_for(4)
    assert "a transaction is open" in move.promote()["error"]
    move.end_transaction(log)
    move.wait_for_copy()
    move.source.group_state = "Stable"
    assert "group readers still has members" in move.promote()["error"]
    move.source.up = False
    assert "the source is down" in move.promote()["error"]
    move.wait(lambda: "mirror_failing" in [problem.code for problem in move.cluster.nodes[1].node.health.problems()])
    move.source.up = True
    move.wait(lambda: move.promote(ignore_groups=True)["promoted"])


def test_a_share_group_that_cannot_be_read_prevents_the_promotion(move):
    move.source.group_protocol = "share"
    assert "DescribeShareGroupOffsets" in move.promote()["error"]


def test_a_consumer_without_membership_is_noticed_before_and_after_the_promotion(move):
    log = move.source.logs[0]
    for offset in range(1, 15):
        move.scheduler.at(offset * 300_000, lambda offset=offset: setattr(log, "committed", offset))
    assert "group readers still commits" in move.promote()["error"]
    move.run_for(5)
    assert move.promote()["promoted"] and move.ask("checked_status", "old", "")["complete"]
    log.committed = 15
    (missing,) = move.ask("checked_status", "old", "")["missing"]
    assert "has read further" in missing and missing in move.promote()["error"]


def test_a_copy_that_lacks_something_is_not_complete(move):
    log = move.source.logs[0]
    for change in (lambda: move.write(log), lambda: setattr(log, "committed", 9), lambda: move.source.logs.append(SourceLog())):
        move.pause(True)
        change()
        assert not move.ask("checked_status", "old", "")["complete"]
        move.pause(False)
        move.wait(lambda: move.ask("checked_status", "old", "")["complete"])
    move.source.up = False
    assert not move.ask("checked_status", "old", "")["complete"]


def test_a_mirror_that_selects_no_topic_is_not_complete(begin):
    move = begin()
    move.wait(lambda: not move.cluster.why_not_settled())
    assert move.ask("create", Mirror("old", ("source:9092",), topics="coppied"), False)["created"]
    assert move.ask("checked_status", "old", "")["missing"] == [NOTHING_SELECTED]
    (note,) = move.ask("change", ChangeMirror("old", topics=f"{TOPIC}|usres"))["notes"]
    assert note.startswith("'usres' in --topics selects no topic")
    move.wait(lambda: move.ask("checked_status", "old", "")["complete"])


def test_offsets_are_copied_while_a_transaction_has_newer_ones(move):
    move.source.pending_commit, move.source.logs[0].committed = True, 7
    move.wait(lambda: move.committed() == [(7, -1)])
    assert "UNSTABLE_OFFSET_COMMIT" in move.promote()["waiting"][0]


def test_a_slow_source_with_a_quota(move):
    move.source.read_ms = 5_000
    move.write(move.source.logs[0])
    move.wait_for_copy()
    move.source.throttle_ms, move.source.fetches = 2_000, 0
    move.run_for(10)
    assert 3 <= move.source.fetches <= 6


def test_a_source_with_old_versions(begin):
    move = begin()
    move.source.know_only({18: 0, 3: 5, 1: 6, 2: 2, 16: 1, 9: 3})
    log = move.source.logs[0]
    move.write(log, 3)
    log.committed = 2
    move.create()
    move.wait_for_copy()
    move.pause(True)
    move.write(log)
    move.pause(False)
    move.wait_for_copy()
    found = move.promote()
    assert found["promoted"] and "no leader epochs" in str(found["warnings"])
    assert move.batches(0) == move.source_batches(0) and move.committed() == [(2, -1)]


def test_throttle_and_the_limit_of_group_offsets(move):
    log = move.source.logs[0]
    move.ask("change", ChangeMirror("old", bytes_per_second=1000))
    for _ in range(100):
        move.write(log)
    log.committed = log.end
    move.run_for(10)
    end = move.status()["partitions"][0]["end_offset"]
    assert 8_000 < (end - 15) * len(log.batches[-1].data) < 12_000
    assert 15 < move.committed()[0][0] <= end
    log.committed = 2
    move.wait(lambda: move.committed() == [(2, -1)])


def test_unchanged_offsets_are_written_again_before_they_expire(begin):
    move = begin(settings={"offsets.retention.minutes": "1"})
    move.create()
    move.wait(lambda: move.committed() == [(0, -1)])
    (machine,) = move.cluster.nodes[1].member.coordination.groups.leading()
    written_ms = machine.state.entries[GROUP].offset(TOPIC, 0).commit_timestamp_ms
    move.run_for(24)
    assert machine.state.entries[GROUP].offset(TOPIC, 0).commit_timestamp_ms >= written_ms + 15_000


@pytest.mark.slow
@pytest.mark.parametrize("trimmed", [False, True])
def test_a_replica_catches_up_across_jumps_and_the_promotion(begin, trimmed):
    move = begin(1, 3, (2**32 + 5,))
    log, late = move.source.logs[0], move.cluster.nodes[3]
    move.create()
    move.wait_for_copy()
    late.crash()
    for number in range(60):
        move.write(log, 12, transactional=True, gap=2**33 + 1 if number % 7 == 0 else 0)
        move.end_transaction(log)
    move.wait_for_copy()
    if trimmed:
        log.start = log.batches[112].base_offset - 2**32
    move.run_for(12)
    move.wait(lambda: move.promote().get("promoted"))
    late.start()
    move.wait(lambda: not move.cluster.why_not_settled())
    first, last = (move.cluster.nodes[node].partitions[move.groups[0]] for node in (1, 3))
    assert (last.log_start_offset, last.last_stable_offset, last.copy_state) == (log.start, log.end, first.copy_state)
    assert last.producers.transactions.aborted.ranges(log.end) == first.producers.transactions.aborted.ranges(log.end)
    assert not last.producers.applied and move.batches(0) == move.source_batches(0)
    follower, results = first if last.group.serving else last, []
    late.clock.run(lambda: follower.read_replica(log.batches[112].base_offset - 2**32, 1, -1, True, True, results.append))
    assert walk_header(b"".join(move.wait(lambda: results)[0].chunks), 0)[0] == log.batches[112].base_offset


def test_a_share_group_reads_a_copy_with_gaps(begin):
    move, bench = begin(), Bench()
    move.run_for(0.1)
    move.cluster.nodes[1].crash()  # the node of the bench takes its place
    move.cluster, move.scheduler, move.source.scheduler = bench.cluster, bench.cluster.scheduler, bench.cluster.scheduler
    bench.cluster.servers["source"] = move.source.accept
    for gap in (2**32, 5, 2**36):
        move.write(move.source.logs[0], gap=gap)
    move.create()
    move.wait_for_copy()
    bench.topic_id = bench.process.image.topics[TOPIC].topic_id
    assert not bench.beat("a", topics=[TOPIC]).error_code
    member, delivered = Member(bench, "a"), {}
    offsets = [one.base_offset for one in move.source.logs[0].batches]
    move.wait(lambda: delivered.update(member.fetch()) or len(delivered) >= 3)
    assert delivered == dict.fromkeys(offsets, 1)
    assert not member.acknowledge(*((offset, offset, Verdict.ACCEPT) for offset in offsets[:2]))
    bench.restart()
    assert list(move.wait(Member(bench, "a").fetch)) == offsets[2:]


def test_a_share_group_that_is_reset_here_stays_reset_under_the_next_coordinator(begin):
    move, bench = begin(), Bench()
    move.run_for(0.1)
    move.cluster.nodes[1].crash()  # the node of the bench takes its place
    move.cluster, move.scheduler, move.source.scheduler = bench.cluster, bench.cluster.scheduler, bench.cluster.scheduler
    bench.cluster.servers["source"] = move.source.accept
    for _ in range(9):
        move.write(move.source.logs[0])
    move.create()
    move.wait_for_copy()
    topic, place = bench.process.image.topics[TOPIC], (TOPIC, 0)

    def position_after_round(source_offset, settled):
        found = []

        async def copy():
            context = bench.process.member.mirrors.context
            await _store_shares(context, "g", await fitted({place: PackedProgress(source_offset, [])}, {place: 9}, False), settled)
            found.append(await share_positions(context, "g", [topic]))

        bench.process.clock.run(lambda: bench.process.node.base.tasks.spawn(copy()))
        return move.wait(lambda: found)[0][place].start_offset

    assert position_after_round(5, {}) == 5
    reset = alter.AlterShareGroupOffsetsRequestTopic(
        topic_name=TOPIC, partitions=[alter.AlterShareGroupOffsetsRequestPartition(partition_index=0, start_offset=1)]
    )
    assert not bench.call(alter.AlterShareGroupOffsetsRequest(group_id="g", topics=[reset])).error_code
    bench.restart()
    assert position_after_round(5, {}) == 1
    assert position_after_round(6, {place: 5}) == 6
    bench.restart()
    assert position_after_round(7, {}) == 7


@pytest.mark.parametrize(("lag", "repeats"), [(1, 12), (13, 0), (-1, 13)])
def test_a_promotion_first_counts_the_jobs_that_run_again_if_the_source_tells_only_offsets(begin, lag, repeats):
    move = begin()
    move.source.serve_share_group(lag)
    move.write(move.source.logs[0], 15)
    move.source.logs[0].committed = 2
    move.create()
    move.wait_for_copy()
    plan = move.promote(dry_run=True)
    assert plan["repeated_jobs"] == repeats
    assert any(f"up to {repeats} jobs of group {GROUP} will run again" in text for text in plan["warnings"]) == bool(repeats)
    assert move.promote()["promoted"]
    assert move.cluster.nodes[1].partitions[move.groups[0]].shares.groups[GROUP].start_offset == 2


def test_delete(move):
    assert "--delete-topics" in move.ask("delete", "old", False)["error"]
    assert move.ask("delete", "old", True)["deleted_topics"] == [TOPIC]
    move.run_for(10)
    assert not move.groups and not move.cluster.nodes[1].member.mirrors.running
