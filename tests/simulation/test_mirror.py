"""Whole nodes mirror a simulated source, and promote the copy while they are killed, frozen and cut off.

`CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1).
"""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from broker.metadata.mirrors import NOTHING_SELECTED, Mirror
from broker.metadata.operations.mirrors import ChangeMirror
from broker.mirror.promotion import PromotionRequest
from broker.node.administration.operations import Operations
from broker.node.parts.refused import Refused
from broker.shares.acknowledgements import Verdict
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import TRANSACTIONAL_BIT, walk_header
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker, marker_batch, read_marker
from chronik._kafka.records.reader import Record
from tests.simulation.scheduler import SECOND_US
from tests.simulation.test_tasks import SEEDS
from tests.simulation.whole.cluster import WholeCluster
from tests.simulation.whole.events import Events
from tests.simulation.whole.loop import SimLoop
from tests.simulation.whole.process import WALL_MS
from tests.simulation.whole.source import GROUP, TOPIC, SimSource, SourceLog
from tests.unit.shares.bench import Bench, Member

PRODUCER, TRANSACTIONS = 0, 1
NEW = bytes(build_batch([Record(0, WALL_MS, b"new", b"new")], producer=(PRODUCER, 0, 0)))


class Move:
    def __init__(self, seed, nodes, starts, settings):
        self.cluster = cluster = WholeCluster(seed, nodes)
        self.random, self.scheduler = cluster.random, cluster.scheduler
        self.source = SimSource(self.scheduler, [SourceLog(start) for start in starts])
        self.source.settings = {"cleanup.policy": "delete"}
        self.written = 0
        self.acknowledged = {}
        cluster.seeds = tuple(cluster.nodes)
        self.scheduler.after_event = cluster.invariants.after_event
        settings = {"offsets.topic.num.partitions": "1", "log.retention.check.interval.ms": "1000", **settings}
        for process in cluster.nodes.values():
            process.configure = lambda config: replace(config, kafka={**config.kafka, **settings})
            process.start()

    def run_for(self, seconds):
        self.scheduler.run_until(self.scheduler.now_us + int(seconds * SECOND_US))

    def wait(self, condition):
        end_us = self.scheduler.now_us + 200 * SECOND_US
        while not (found := condition()):
            assert self.scheduler.now_us < end_us, self.cluster.why_not_settled()
            self.run_for(0.2)
        return found

    def ask(self, method, *arguments):
        async def work(process):
            node = process.node
            try:
                return await getattr(Operations(node.base, node.progress, node.health).mirrors, method)(*arguments)
            except Refused as refused:
                return {"error": str(refused)}

        answers = []
        self.cluster.administrator.ask(work, answers.append)
        return self.wait(lambda: answers)[0]

    def create(self):
        self.wait(lambda: not self.cluster.why_not_settled())
        assert self.ask("create", Mirror("old", ("source:9092",)), False)["created"]

    def status(self):
        return self.ask("status", "old")

    def promote(self, **flags):
        return self.ask("promote", "old", PromotionRequest(quiet_ms=500, **flags))

    def wait_for_copy(self):
        self.wait(lambda: [one["end_offset"] for one in self.status().get("partitions", ())] == [log.end for log in self.source.logs])

    def pause(self, paused):
        assert "error" not in self.ask("change", ChangeMirror("old", paused=paused))
        self.run_for(1)

    def write(self, log, count=1, transactional=False, gap=0):
        """The plain batches all have the producer id and the sequence of NEW."""
        self.written += 1
        records = [Record(0, WALL_MS, b"%d-%d" % (self.written, number), b"v" * 200) for number in range(count)]
        producer = (TRANSACTIONS if transactional else PRODUCER, 0, 0)
        log.append(build_batch(records, producer=producer, attributes=TRANSACTIONAL_BIT if transactional else 0), gap)

    def end_transaction(self, log):
        log.append(marker_batch(Marker(TRANSACTIONS, 0, 77, self.random.random() < 0.5), WALL_MS))

    def change_source(self):
        log, chance = self.random.choice(self.source.logs), self.random.random()
        self.source.up = self.random.random() > (0.01 if self.source.up else 0.8)
        if chance < 0.02:
            log.elect()
        elif chance < 0.2:
            self.end_transaction(log)
        elif chance < 0.3:
            log.committed = self.random.randint(log.start, log.end)
        else:
            self.write(log, self.random.choice((1, 3, 8)), chance < 0.6, self.random.choice((0,) * 12 + (5, 2**31, 2**33 + 1)))

    @property
    def groups(self):
        image = max((process.image for process in self.cluster.nodes.values()), key=lambda image: image.version)
        return [one.group_id for one in image.topics[TOPIC].partitions] if TOPIC in image.topics else []

    def keep_producing(self):
        """A producer that was moved too early sends NEW to every replica, again and again."""
        for number, group in enumerate(self.groups):

            def answered(result, number=number):
                if result.error == ErrorCode.NONE:
                    assert self.acknowledged.setdefault(number, result.base_offset) == result.base_offset

            for process in self.cluster.nodes.values():
                if process.serving and (partition := process.partitions.get(group)):
                    process.clock.run(lambda to=partition: to.append(memoryview(bytearray(NEW)), -1, answered))
        self.scheduler.at(200_000, self.keep_producing)

    def batches(self, number):
        """The batches with records of a copy, as (base offset, bytes from the magic byte on)."""
        reader = SimpleNamespace(group=self.groups[number], history=SimpleNamespace(name=TOPIC))
        found, offset = [], self.source.logs[number].start
        while data := b"".join(self.cluster._read_at(reader, offset).chunks):
            while data:
                base_offset, size, last_offset = walk_header(data, 0)
                assert int.from_bytes(data[12:16], "big", signed=True) < 1000, "a leader epoch of the source"
                found += [(base_offset, data[16:size])] if size > 61 else []
                data, offset = data[size:], last_offset + 1
        return found

    def source_batches(self, number):
        log = self.source.logs[number]
        return [(one.base_offset, one.data[16:]) for one in log.batches if one.end_offset > log.start]

    def committed(self):
        for process in self.cluster.nodes.values():
            for machine in process.member.coordination.groups.leading():
                return [one[:2] for one in machine.offsets.fetch(GROUP, [(TOPIC, b"", range(len(self.source.logs)))], True)[0]]
        return None


@pytest.fixture
def begin(monkeypatch):
    moves = []

    async def connect(loop, factory, host, *_, **__):
        if host != "source":
            raise ConnectionRefusedError("nothing listens here")
        return moves[0].source.accept(loop._clock, factory())

    def begin(seed=2, nodes=1, starts=(0,), settings=()):
        moves.append(Move(seed, nodes, starts, dict(settings)))
        return moves[0]

    monkeypatch.setattr(SimLoop, "create_connection", connect)
    yield begin
    for process in moves[0].cluster.nodes.values():
        process.clock.alive = False


@pytest.fixture
def move(begin):
    """One node, which has copied five batches of three records."""
    move = begin()
    for _ in range(5):
        move.write(move.source.logs[0], 3)
    move.create()
    move.wait_for_copy()
    return move


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
@pytest.mark.parametrize("force", [False, True])
def test_promotion_with_faults(begin, seed, force):
    move = begin(seed, 3, (0, 2**32 + 5))
    logs = move.source.logs
    move.write(logs[1], 5)
    logs[1].start += 2
    move.create()
    move.wait_for_copy()
    move.keep_producing()
    events = Events(move.cluster)
    events.kinds = [events.kill, events.kill, events.kill_all, events.freeze, events.isolate, events.restart_orderly, *[lambda: None] * 8]
    events.start()
    for step in range(400):
        if step == 200:
            logs.append(SourceLog())
        move.change_source()
        move.run_for(0.05)
    move.source.up = True
    for log in logs:
        move.end_transaction(log)
        move.write(log, transactional=force)
    assert not move.acknowledged

    def disturb():
        """With --force the source goes on. The first leader that seals a partition is killed a moment later."""
        if force and not move.acknowledged and move.random.random() < 0.05:
            move.write(move.random.choice(logs), transactional=True)
        for process in move.cluster.nodes.values():
            if any(one.copy_state.phase and one.group.serving for one in process.partitions.values()):
                move.cluster.counts["killed_while_promoting"] += 1
                move.scheduler.at(move.random.randrange(1, 600_000), lambda process=process: events._kill(process))
                return
        move.scheduler.at(5_000, disturb)

    disturb()
    move.wait(lambda: move.promote(force=force).get("promoted"))
    events.heal()
    move.wait(lambda: len(move.acknowledged) == len(move.groups) and not move.cluster.why_not_settled())
    assert move.cluster.counts["killed_while_promoting"]
    for number, group in enumerate(move.groups):
        *copied, new = move.batches(number)
        assert new == (move.acknowledged[number], NEW[16:])
        expected = move.source_batches(number)
        if force and copied and copied[-1] not in expected:
            marker = copied.pop()[1]
            assert not read_marker((len(marker) + 4).to_bytes(12, "big") + bytes(4) + marker).commit
        assert copied == (expected[: len(copied)] if force else expected)
        for process in move.cluster.nodes.values():
            partition = process.partitions[group]
            assert (partition.log_start_offset, partition.last_stable_offset) == (logs[number].start, new[0] + 1)
            assert move.committed()[number][0] <= new[0]
    assert force or (len(move.groups) == 3 and move.committed() == [(log.committed, -1) for log in logs])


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
    assert "error" not in move.ask("change", ChangeMirror("old", topics=TOPIC))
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


def test_delete(move):
    assert "--delete-topics" in move.ask("delete", "old", False)["error"]
    assert move.ask("delete", "old", True)["deleted_topics"] == [TOPIC]
    move.run_for(10)
    assert not move.groups and not move.cluster.nodes[1].member.mirrors.running
