"""Positions of queues: their arithmetic against plain sets of offsets, and resets on whole nodes."""

from itertools import pairwise
from random import Random

import msgspec
import pytest

from broker.partition import run_table
from broker.partition.kept import Kept
from broker.partition.positions import Stored, effect_of, reset_to, unread_from, without_jobs
from broker.partition.run_table import RunTable
from broker.partition.runs import Run
from broker.partition.shares import LetterEvent, LetterEventKind, PackedProgress, Progress, Totals
from broker.shares.operators import positions
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import alter_share_group_offsets as alter
from chronik._kafka.sharing import Verdict
from tests.simulation.jobs.wire import jobs_answer, jobs_request
from tests.support.examples import examples
from tests.unit.shares.bench import Bench

END = 40
LATER = [(DELIVER_AT, b"2100-01-01T00:00:00Z")]


def random_position(random):
    end_offset = random.randrange(END + 1)
    bounds = sorted(random.sample(range(end_offset + 1), random.randrange(end_offset + 2)))
    runs = RunTable()
    for first, stop in pairwise(bounds):
        if random.random() < 0.5:
            runs.put(Run(first, stop, deliveries=random.randrange(1, 4), due_ms=random.choice((0, 500))))
    return Progress(end_offset, runs, Totals(done=7, cancelled=2))


def jobs_of(progress):
    """The attempts and the due time of each unfinished offset."""
    read = {offset: (run.deliveries, run.due_ms) for run in progress.runs for offset in range(run.first, run.stop)}
    return read | dict.fromkeys(range(progress.end_offset, END), (0, 0))


def random_log(random):
    start = random.randrange(10)
    bounds = sorted(random.sample(range(20), 4))
    existing = {offset for offset in range(start, END) if offset >= 20 or bounds[0] <= offset < bounds[1] or bounds[2] <= offset < bounds[3]}
    return Stored(range(start, END), Kept.of(1, 20, bounds)), existing


@pytest.fixture
def random(monkeypatch):
    monkeypatch.setattr(run_table, "PAGE_RUNS", 4)
    return Random(1)


def test_an_effect_counts_the_jobs_that_only_one_position_has(random):
    for _ in range(examples(500)):
        before, after = random_position(random), random_position(random)
        stored, existing = random_log(random)
        old, new = existing & jobs_of(before).keys(), existing & jobs_of(after).keys()
        assert effect_of(before, after, stored) == (len(new - old), len(old - new))


def test_a_reset_keeps_or_cancels_exactly_the_jobs_before_it(random):
    for _ in range(examples(500)):
        before, offset = random_position(random), random.randrange(END + 1)
        jobs = jobs_of(before)
        earlier = {place: job for place, job in jobs.items() if place < offset}
        later = dict.fromkeys(range(offset, END), (0, 0))
        replayed = reset_to(before, offset, True, Stored(range(END)))
        skipped = reset_to(before, offset, False, Stored(range(END)))
        assert (jobs_of(replayed), replayed.totals) == (earlier | later, Totals(cancelled=2))
        assert (jobs_of(skipped), skipped.totals) == (later, Totals(cancelled=2 + len(earlier)))
        assert reset_to(skipped, offset, False, Stored(range(END))).totals == skipped.totals
        assert jobs_of(before) == jobs


def test_holes_cancel_exactly_the_jobs_that_were_read_in_them(random):
    for _ in range(examples(500)):
        before = random_position(random)
        bounds = sorted(random.sample(range(END), 6))
        holes = [range(first, stop) for first, stop in zip(bounds[::2], bounds[1::2], strict=True)]
        jobs = jobs_of(before)
        gone = {offset for hole in holes for offset in hole if offset in jobs and offset < before.end_offset}
        after = without_jobs(before, holes)
        assert jobs_of(after) == {offset: job for offset, job in jobs.items() if offset not in gone}
        assert after.totals == Totals(done=7, cancelled=2 + len(gone))
        assert (jobs_of(before), before.totals.cancelled) == (jobs, 2)


def test_a_position_travels_whole(random):
    before = random_position(random)
    before.history = [LetterEvent(LetterEventKind.RESENT, 1, 3)]
    after = msgspec.msgpack.decode(msgspec.msgpack.encode(before.pack()), type=PackedProgress).unpack()
    assert (jobs_of(after), after.totals, after.history) == (jobs_of(before), before.totals, before.history)


def test_a_resent_job_that_is_unread_again_is_not_taken_for_a_repeated_one():
    seen, closed = LetterEvent(LetterEventKind.COPY_SEEN, 77), LetterEvent(LetterEventKind.DISCARDED, 1, 2)
    progress = Progress(9, history=[seen, closed])
    assert [unread_from(progress, offset).history for offset in (8, 9)] == [[closed], [seen, closed]]


def worked_off(nodes=1):
    """Offset 0 is delayed, 1 has failed once, 2 to 4 are finished."""
    bench = Bench(nodes=nodes)
    bench.produce(5, {0: LATER})
    member = bench.join()
    assert list(member.fetch()) == [1, 2, 3, 4]
    assert not member.acknowledge((1, 1, Verdict.RELEASE), (2, 4, Verdict.ACCEPT), closing=True)
    assert not bench.beat("a", -1).error_code
    return bench


def reset(bench, offset, keeps_unfinished):
    place = alter.AlterShareGroupOffsetsRequestPartition(partition_index=0, start_offset=offset)
    topic = alter.AlterShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=[place])
    response = bench.ask_coordinator(alter.AlterShareGroupOffsetsRequest(group_id="g", topics=[topic], keeps_unfinished=keeps_unfinished))
    return response.error_code or response.responses[0].partitions[0].error_code


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_replay_keeps_delays_and_attempts_under_the_next_leader(nodes):
    bench = worked_off(nodes)
    assert [reset(bench, 3, True), reset(bench, 3, True)] == [0, 0]
    bench.restart()
    member = bench.join("b")
    assert member.fetch() | member.fetch() == {1: 2, 3: 1, 4: 1}
    assert (bench.jobs().delayed, bench.jobs().cancelled) == (1, 0)


def test_a_reset_by_a_client_of_kafka_counts_the_dropped_jobs_as_cancelled():
    bench = worked_off()
    bench.produce(2)
    assert [reset(bench, 6, False), reset(bench, 6, False)] == [0, 0]
    bench.restart()
    assert bench.join("b").fetch() == {6: 1}
    assert (bench.jobs().delayed, bench.jobs().cancelled) == (0, 3)


def test_a_query_counts_the_finished_jobs_from_any_offset_on():
    bench = worked_off()
    bench.produce(2)
    answers = [jobs_answer(bench.ask_coordinator(jobs_request("jobs", 0, first=first, spans_max=0))) for first in range(7)]
    assert [one.finished for one in answers] == [3, 3, 3, 2, 1, 0, 0]


def test_nodes_send_only_what_the_last_release_reads_until_the_upgrade_is_finalized(monkeypatch):
    bench = worked_off(3)
    monkeypatch.setattr(positions, "is_finalized", lambda *_: False)
    follower = next(one for one in bench.cluster.nodes.values() if one is not bench.process)
    links, exchanged = follower.node.base.links, {}
    call = links.call

    async def noting(node, method, payload, timeout_ms):
        exchanged[method] = payload, await call(node, method, payload, timeout_ms)
        return exchanged[method][1]

    async def ask():
        partition_id = bench.partition().group_id
        assert (await follower.member.shares.positions.read("g", [partition_id]))[partition_id].lag == 2
        found.append(await follower.member.shares.positions.stored(partition_id))

    found = []
    monkeypatch.setattr(links, "call", noting)
    follower.clock.run(lambda: follower.node.base.tasks.spawn(ask()))
    bench.until(lambda: found)
    assert found[0]["g"].unpack().runs.records == 2
    assert msgspec.msgpack.decode(exchanged["share.positions"][0], type=tuple[str, list[tuple[bytes, int]]])
    assert msgspec.msgpack.decode(exchanged["later.queues"][1], type=tuple[int, str, dict[str, tuple[int, list[bytes]]]])


def set_position(bench, position, of_letters=False):
    packed = position if isinstance(position, bytes) else msgspec.msgpack.encode(position)
    place = alter.AlterShareGroupOffsetsRequestPartition(partition_index=0, start_offset=0, position=packed)
    topic = alter.AlterShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=[place])
    response = bench.ask_coordinator(alter.AlterShareGroupOffsetsRequest(group_id="g", topics=[topic], of_letters=of_letters))
    return response.error_code or response.responses[0].partitions[0].error_code


def pages_of(*runs):
    table = RunTable()
    for run in runs:
        table.put(run)
    return table.pack()


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_reset_takes_a_whole_position_while_the_group_has_no_members(nodes):
    bench = worked_off(nodes)
    position = PackedProgress(4, pages_of(Run(2, 3, deliveries=2)))
    assert set_position(bench, position) == 0
    bench.restart()
    member = bench.join("b")
    assert member.fetch() | member.fetch() == {2: 3, 4: 1}
    assert set_position(bench, position) == ErrorCode.NON_EMPTY_GROUP


def test_a_position_that_does_not_fit_changes_nothing():
    bench = worked_off()
    overlapping = PackedProgress(5, pages_of(Run(1, 3)) + pages_of(Run(2, 4)))
    for position in (b"text", PackedProgress(5, [b"text"]), PackedProgress(-1, []), PackedProgress(2, pages_of(Run(1, 3))), overlapping):
        assert set_position(bench, position) == ErrorCode.INVALID_REQUEST
    assert set_position(bench, PackedProgress(5, []), of_letters=True) == ErrorCode.INVALID_REQUEST
    assert set_position(bench, PackedProgress(6, [])) == ErrorCode.OFFSET_OUT_OF_RANGE
    assert (bench.join("b").fetch(), bench.jobs().delayed) == ({1: 2}, 1)
