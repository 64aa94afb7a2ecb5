"""Keeps a share session with one leader. Requests are pipelined, so that acknowledgements pass a fetch that waits for records."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any, NamedTuple

from chronik._clock import monotonic
from chronik._kafka.client.errors import LeaderRefusedError, RefusedError, check
from chronik._kafka.client.sharing.channels import Channel
from chronik._kafka.client.sharing.holdings import Job, TopicIdPartition
from chronik._kafka.protocol._generated import share_acknowledge, share_fetch
from chronik._kafka.protocol.primitives import Buffer
from chronik._kafka.records.batch import HEADER
from chronik._kafka.records.reader import Record, RecordError, read_batch, split_batches
from chronik._kafka.security.rights import on_group, on_topic
from chronik._kafka.sharing import CLOSE, EPOCH_MAX, NO_LEADER_EPOCH, OPEN, PREFETCH, CallRules, Verdict

WAIT_MS = 500
IDLE_WAIT_S = 30.0
"""An idle member lets a leader keep its fetch so much longer, while the queues are empty. Brokers before 0.7.0 ignore that."""
RESPONSE_BYTES = 4 << 20
QUIET_S = 0.005
HEAD_START_S = 0.002
"""A fetch that has waited for `QUIET_S` and was not filled has usually emptied its queue. The next one waits this long, so that it does not take
the GIL and a core from the jobs that are starting."""

Acknowledgement = tuple[Job, Verdict]
"""A job, and the verdict that was sent for it."""


class Outcome(NamedTuple):
    """The acknowledgements of one partition have one outcome: they succeed or fail together."""

    acks: list[Acknowledgement]
    error: RefusedError | None


class Answer(NamedTuple):
    outcomes: list[Outcome]
    jobs: list[Job]
    problems: list[RefusedError]


class _Sent(NamedTuple):
    response: type[share_fetch.ShareFetchResponse] | type[share_acknowledge.ShareAcknowledgeResponse]
    acks: dict[TopicIdPartition, list[Acknowledgement]]
    asked: int
    at_s: float
    idle_wait_s: float = 0.0


class ShareSession:
    """Sends fetches and verdicts on one channel. All methods raise what `Connection` raises; the session is then unusable."""

    def __init__(self, channel: Channel, group: str, member: str, calls: CallRules) -> None:
        self._channel = channel
        self.is_fetching = False
        """A request for records is on its way."""
        self.is_idle = False
        """The last one has brought none."""
        self.is_resting = False
        """The one on its way may wait for `IDLE_WAIT_S`."""
        self.fetch_at_s = 0.0
        """The next one should go at this time. It is 0 if there is no head start to wait for."""
        self._asked = 0
        self._group = group
        self._access = channel.connection.background.access
        self._needs = self._access.needs(on_group(group, "read"))
        self._member = member
        self._calls = calls
        self._epoch = OPEN
        self._opened_s = monotonic()
        self._sent: dict[int, _Sent] = {}
        self._fetched: frozenset[TopicIdPartition] = frozenset()
        self._sources: dict[tuple[bytes, int], TopicIdPartition] = {}
        self.fetch(frozenset(), 0, [])  # the request that opens a session may not acknowledge

    def silence_s(self, now_s: float) -> float:
        """Return for how long a request has had no response, beyond its idle wait."""
        return max([0.0, *(now_s - one.at_s - one.idle_wait_s for one in self._sent.values())])

    # Requests

    def fetch(self, sources: frozenset[TopicIdPartition], records: int, acks: Sequence[Acknowledgement], may_rest: bool = False) -> None:
        """Ask for records of `sources`. `acks` may have no renewals, and only jobs of `sources`."""
        by_source = _by_source(acks)
        added: dict[TopicIdPartition, list[Acknowledgement]] = {source: [] for source in sources - self._fetched}
        self._sources |= {(source.topic_id, source.number): source for source in added}
        forgotten = [share_fetch.ForgottenTopic(topic_id=one.topic_id, partitions=[one.number]) for one in self._fetched - sources]
        self._fetched = sources
        topics = []
        for source, own in (added | by_source).items():
            batches = _batches(share_fetch.AcknowledgementBatch, own, self._opened_s)
            partition = share_fetch.FetchPartition(partition_index=source.number, acknowledgement_batches=batches)
            topics.append(share_fetch.FetchTopic(topic_id=source.topic_id, partitions=[partition]))
        request = share_fetch.ShareFetchRequest(
            max_wait_ms=WAIT_MS, min_bytes=1, max_bytes=RESPONSE_BYTES, max_records=records, batch_size=records, share_acquire_mode=PREFETCH
        )
        request.counts_calls = self._calls.are_counted
        request.call_timeout_ms = self._calls.timeout_ms
        request.reports_calls = self._calls.are_reported
        request.topics = topics
        request.forgotten_topics_data = forgotten
        idle_wait_s = min(IDLE_WAIT_S, self._channel.connection.idle_wait_s_max) if may_rest else 0.0
        request.idle_wait_ms = int(1000 * idle_wait_s)
        self.is_fetching = records > 0
        self.is_resting = idle_wait_s > 0
        self.fetch_at_s = 0.0
        self._asked = records
        self._start(request, _Sent(share_fetch.ShareFetchResponse, by_source, records, monotonic(), idle_wait_s))

    def maybe_end_rest(self, sources: frozenset[TopicIdPartition], room: int) -> None:
        """End a long wait for other partitions than `sources`, or for more than `room` records. Any request of the session does that."""
        if self.is_resting and (sources != self._fetched or room < self._asked):
            self.is_resting = False
            self.acknowledge([])

    def acknowledge(self, acks: Sequence[Acknowledgement]) -> None:
        by_source = _by_source(acks)
        topics = []
        for source, own in by_source.items():
            batches = _batches(share_acknowledge.AcknowledgementBatch, own, self._opened_s)
            partition = share_acknowledge.AcknowledgePartition(partition_index=source.number, acknowledgement_batches=batches)
            topics.append(share_acknowledge.AcknowledgeTopic(topic_id=source.topic_id, partitions=[partition]))
        renews = any(verdict.is_renewal for _, verdict in acks)
        request = share_acknowledge.ShareAcknowledgeRequest(is_renew_ack=renews, topics=topics)
        self._start(request, _Sent(share_acknowledge.ShareAcknowledgeResponse, by_source, 0, monotonic()))

    def end(self) -> None:
        """Give back all locks, without waiting for the response."""
        self._epoch = CLOSE
        self.acknowledge([])

    def _start(self, request: share_fetch.ShareFetchRequest | share_acknowledge.ShareAcknowledgeRequest, sent: _Sent) -> None:
        request.group_id = self._group
        request.member_id = self._member
        request.share_session_epoch = self._epoch
        self._epoch = self._epoch % EPOCH_MAX + 1
        self._sent[self._channel.send(request, sent.response)] = sent

    # Responses

    def receive(self, number: int, response: Any) -> Answer:
        """Call it with each response of the channel."""
        sent = self._sent.pop(number)
        check(response.error_code, f"share group {self._group}", response.error_message, self._needs)
        results = {(topic.topic_id, one.partition_index): one for topic in response.responses for one in topic.partitions}
        is_fetch = sent.response is share_fetch.ShareFetchResponse
        answer = Answer([], [], [])
        for source, acks in sent.acks.items():
            result = results[source.topic_id, source.number]
            code = result.acknowledge_error_code if is_fetch else result.error_code
            message = result.acknowledge_error_message if is_fetch else result.error_message
            answer.outcomes.append(Outcome(acks, self._refusal("acknowledge", source, code, message) if code else None))
        if sent.asked:
            self._unpack(results, answer)
            self.is_fetching = False
            self.is_resting = False
            self.is_idle = not answer.jobs
            self._plan_fetch(sent, len(answer.jobs))
        return answer

    def _plan_fetch(self, last: _Sent, jobs: int) -> None:
        now_s = monotonic()
        has_waited_for_jobs = not last.acks and now_s - last.at_s >= QUIET_S  # with verdicts, it has also waited for their commit
        if has_waited_for_jobs and 0 < jobs < last.asked:
            self.fetch_at_s = now_s + HEAD_START_S

    def _unpack(self, results: dict[tuple[bytes, int], share_fetch.PartitionData], answer: Answer) -> None:
        for key, result in results.items():
            source = self._sources[key]
            if result.error_code:
                answer.problems.append(self._refusal("fetch", source, result.error_code, result.error_message))
            if result.acquired_records:
                answer.jobs.extend(_jobs(source, result))

    def _refusal(self, action: str, source: TopicIdPartition, code: int, message: str | None) -> RefusedError:
        needs = self._access.needs(on_topic(source.topic, "read"))
        return LeaderRefusedError(f"{action} records of {source.topic}-{source.number}", code, message, needs=needs)


def _readable_records(batches: Buffer) -> tuple[dict[int, Record], bool, int]:
    """Return the records by offset, whether these are all, and their latest leader epoch. An unreadable batch does not affect those after it."""
    leader_epoch = NO_LEADER_EPOCH
    records: dict[int, Record] = {}
    are_all_readable = True
    try:
        for batch in split_batches(batches):
            leader_epoch = max(leader_epoch, HEADER.unpack_from(batch)[2])
            try:
                for record in read_batch(batch):
                    records[record.offset] = record
            except RecordError:
                are_all_readable = False
    except RecordError:
        are_all_readable = False
    return records, are_all_readable, leader_epoch


def _jobs(source: TopicIdPartition, result: share_fetch.PartitionData) -> Iterator[Job]:
    """An offset without a readable record gets its final verdict at once."""
    records, are_all_readable, leader_epoch = _readable_records(result.records or b"")
    without_record = Verdict.GAP if are_all_readable else Verdict.REJECT
    now_s = monotonic()
    for acquired in result.acquired_records:
        for offset in range(acquired.first_offset, acquired.last_offset + 1):
            if offset in records:
                yield Job(
                    source,
                    records[offset],
                    acquired.delivery_count,
                    now_s,
                    is_urgent=result.is_urgent,
                    is_quiet=result.is_quiet,
                    may_start=result.takes_starts,
                    ending=acquired.ending,
                    leader_epoch=leader_epoch,
                )
            else:
                yield Job(source, Record(offset, -1, None, None), acquired.delivery_count, now_s, without_record, leader_epoch=leader_epoch)


def _by_source(acks: Collection[Acknowledgement]) -> dict[TopicIdPartition, list[Acknowledgement]]:
    by_source: dict[TopicIdPartition, list[Acknowledgement]] = {}
    for one in acks:
        by_source.setdefault(one[0].source, []).append(one)
    return by_source


def _epoch_to_check(job: Job, opened_s: float) -> int:
    """Return the epoch of a job from an earlier session. The cluster may have been restored since, and have a new job at its offset."""
    return job.leader_epoch if job.arrived_s <= opened_s else NO_LEADER_EPOCH


def _batches(kind: type[Any], acks: Collection[Acknowledgement], opened_s: float) -> list[Any]:
    """Consecutive offsets with the same verdict and note share a batch."""
    batches: list[Any] = []
    previous = None
    notes = (
        (
            job.record.offset,
            (verdict, job.reason, job.delay_ms, job.is_postponed, _epoch_to_check(job, opened_s), job.task, job.has_begun),
            job.is_late,
        )
        for job, verdict in acks
    )
    for offset, content, is_late in sorted(notes):
        continues = content == previous and batches[-1].last_offset + 1 == offset and not is_late and not batches[-1].is_late
        if continues:
            batches[-1].last_offset = offset
        else:
            verdict, reason, delay_ms, is_postponed, leader_epoch, task, has_begun = previous = content
            note = {"reason": reason, "delay_ms": delay_ms, "is_postponed": is_postponed, "is_late": is_late, "leader_epoch": leader_epoch}
            batches.append(kind(first_offset=offset, last_offset=offset, acknowledge_types=[verdict.value], task=task, has_begun=has_begun, **note))
    return batches
