"""A consumer with the rules of Java's: it reads the partitions that its group or its user assigns, and commits their positions.

- A rebalance begins only inside a poll. Between polls the member keeps its partitions, so that a commit can cover what it has returned.
- A poll keeps to its timeout, because all its requests run in the background. They continue after it, and a later call takes their results.
- A commit stores its offsets, or raises an error.

For one thread at a time.
"""

from __future__ import annotations

import re
import sys
import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial

from chronik._clock import monotonic
from chronik._kafka.client.administration import groups
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.administration.groups import Committed
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.background import BackgroundClient
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.metadata import MetadataSnapshot
from chronik._kafka.client.consuming.assignment import Assignment, Polled
from chronik._kafka.client.consuming.committer import Committer
from chronik._kafka.client.consuming.membership import OUT_OF_GENERATION, Generation, Membership
from chronik._kafka.client.consuming.settings import ConsumerSettings
from chronik._kafka.client.errors import DENIED, ClientError, ConsumerStateError, RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.client.retries import QUICK_PAUSE_S, is_retriable
from chronik._kafka.errors import ErrorCode
from chronik._kafka.security.rights import on_topic

FETCH_WAIT_MS = 500
STEP_S = 0.25
"""The longest sleep of a waiting consumer. Responses end it earlier."""
INCOMPLETE_METADATA_AGE_S = 1.0
"""While a topic or a leader is missing."""


class GroupConsumer:
    """`client` is only the pattern for its own clients. Methods raise ClientError."""

    def __init__(self, client: Client, settings: ConsumerSettings) -> None:
        self._client = client
        self._settings = settings
        self._wake = threading.Event()
        self._background = BackgroundClient(client.another(), self._wake)
        """For all but fetches and membership. So commits arrive in their order."""
        self._assignment = Assignment(client, settings, self._wake)
        self._committer = Committer(self._background, self._assignment, settings)
        self._membership: Membership | None = None
        self._topics: frozenset[str] = frozenset()
        self._pattern: re.Pattern[str] | None = None
        self._generation: Generation | None = None
        """The one that `_assignment` belongs to."""
        self._is_rebalancing = False
        """From the poll that has noticed a rebalance to its end. No records are returned meanwhile."""
        self._has_asked_to_join = False
        self._metadata_read_s: float | None = None
        """None until the metadata of the current topics and generation is read."""
        self._metadata_version = 0
        self._may_create_topics = False
        self._failure: Exception | None = None

    @property
    def is_subscribed(self) -> bool:
        return self._membership is not None

    def subscription(self) -> list[str]:
        """The topics; for a pattern, those that were found."""
        return sorted(self._wanted_topics()) if self.is_subscribed else []

    def assignment(self) -> list[TopicPartition]:
        self._collect()
        return sorted(self._assignment.partitions)

    def positions(self) -> dict[TopicPartition, int] | None:
        """The offsets after the returned records. None until the consumer has joined its group and found all of them."""
        if not self._is_ready():
            return None
        return {tp: one.position for tp, one in self._assignment.partitions.items() if one.position is not None}

    def subscribe(self, topics: Iterable[str] = (), pattern: re.Pattern[str] | None = None) -> bool:
        """Replace the subscription. Returns whether it has changed. The group learns of it in the next poll."""
        has_other_kind = (pattern is None) != (self._pattern is None) if self.is_subscribed else bool(self._assignment.partitions)
        if has_other_kind:
            raise ConsumerStateError("Topics, a pattern and assigned partitions exclude each other; unsubscribe first")
        names = frozenset(topics)
        if self.is_subscribed and (names, pattern) == (self._topics, self._pattern):
            return False
        if self._membership is None:
            settings = self._settings
            self._membership = Membership(
                self._client.another(), settings.group, settings.session_timeout_ms, settings.rebalance_timeout_ms, self._wake
            )
        self._assignment.dropped.clear()
        self._use_topics(names, pattern)
        return True

    def assign(self, tps: Collection[TopicPartition]) -> None:
        """Read these partitions, without joining the group. Those that were assigned before keep their positions."""
        if self.is_subscribed:
            raise ConsumerStateError("A subscription and assigned partitions exclude each other; unsubscribe first")
        if self._assignment.partitions.keys() - set(tps):
            self._try_last_commit()
        self._assignment.replace(set(tps))
        self._assignment.dropped.clear()
        self._use_topics(frozenset(name for name, _ in tps), None)

    def unsubscribe(self) -> None:
        """Give up all partitions, and leave the group."""
        self._try_last_commit()
        self._leave()

    def close(self) -> None:
        """Raises the error of the last automatic commit. The consumer is closed all the same."""
        try:
            self._commit_last()
        finally:
            self._leave()
            self._background.close()

    def _leave(self) -> None:
        if self._membership is not None:
            self._membership.stop()
            self._background.run(self._membership.leave, 0)
        self._membership = None
        self._generation = None
        self._is_rebalancing = False
        self._has_asked_to_join = False
        self._assignment.replace(())
        self._assignment.close()
        self._use_topics(frozenset(), None)

    def _use_topics(self, names: frozenset[str], pattern: re.Pattern[str] | None) -> None:
        self._topics = names
        self._pattern = pattern
        self._may_create_topics = True  # only at first, so that a deleted topic stays deleted
        self._failure = None
        self._forget_metadata()

    def poll(self, timeout_s: float, records_max: int = 500, bytes_max: int = sys.maxsize) -> list[Polled]:
        """The next records, or none after `timeout_s`. `bytes_max` limits their keys and values, but the first record always fits."""
        found = self.peek(timeout_s, records_max, bytes_max)
        self.advance(found)
        return found

    def peek(self, timeout_s: float, records_max: int = 500, bytes_max: int = sys.maxsize) -> list[Polled]:
        """A poll that moves no position."""
        if not self.is_subscribed and not self._assignment.partitions:
            raise ConsumerStateError("The consumer has no subscription and no assignment; give it one first")

        def is_over() -> bool:
            self._check()
            return bool(self._may_read() and self._assignment.peek(1, 0))

        self._run_until(is_over, timeout_s, may_rebalance=True, wants_records=True)
        return self._assignment.peek(records_max, bytes_max) if self._may_read() else []

    def advance(self, returned: Iterable[Polled]) -> None:
        """Move the positions past the first records of the last `peek`. No other call may come between the two."""
        self._assignment.advance(returned)

    def prepare(self, timeout_s: float) -> bool:
        """Join or rebalance as a poll does, and find the positions. Returns whether that is done. Errors wait for the next poll."""
        self._run_until(lambda: self._is_ready() or self._has_failed(), timeout_s, may_rebalance=True)
        return self._is_ready()

    def tick(self) -> None:
        """Continue the background work between polls: automatic commits, lookups and the next fetch. Does not wait, and begins no rebalance."""
        self._step(may_rebalance=False, wants_records=False)

    def group_has_members(self) -> bool:
        found = self._background.run(partial(describe_members, group=self._settings.group), 0)
        return bool(found and found["members"])

    def seek(self, offsets: Mapping[TopicPartition, int]) -> None:
        self._check_assigned(offsets)
        for tp, offset in offsets.items():
            self._assignment.partitions[tp].seek(offset)

    def seek_to(self, wanted: Mapping[TopicPartition, int]) -> None:
        """`wanted`: EARLIEST, LATEST, or a time in ms. After the newest record, a time means LATEST."""

        def find(client: Client) -> dict[TopicPartition, int]:
            found = list_offsets(client, wanted, self._settings.isolation)
            return found | list_offsets(client, {tp: LATEST for tp in found if found[tp] < 0}, self._settings.isolation)

        self._check_assigned(wanted)
        self.seek(self._background.run(find, self._settings.patience_s))

    def _check_assigned(self, tps: Iterable[TopicPartition]) -> None:
        assigned = set(self.assignment())
        if not assigned or not assigned.issuperset(tps):
            raise ConsumerStateError("The partitions are not assigned to this consumer; after a subscription, ask for records first")

    def committed(self, tps: Collection[TopicPartition]) -> dict[TopicPartition, Committed]:
        return self._background.run(lambda client: groups.committed_with_metadata(client, self._settings.group, tps), self._settings.patience_s)

    def commit(self, offsets: Mapping[TopicPartition, Committed] | None = None) -> None:
        """Store `offsets`, or else the positions. Then it is an error if those do not cover all returned records."""
        if offsets is None:
            self._as_member(self._committer.commit_positions)
            self._committer.check_covered()
        elif offsets:
            if self._generation is None and self._is_rebalancing:
                self._finish_rebalance()
            self._as_member(partial(self._committer.commit, offsets))

    def _commit_last(self) -> None:
        if self._settings.auto_commit_s is not None:
            self._as_member(self._committer.commit_positions)

    def _try_last_commit(self) -> None:
        try:
            self._commit_last()
        except ClientError as error:
            self._committer.report(error)

    def _as_member(self, commit: Callable[[Generation | None], None]) -> None:
        """Run a commit. If it meets the end of a rebalance that a poll has begun, it runs again in the new generation."""
        while True:
            self._collect()
            generation = self._generation
            try:
                commit(generation)
                return
            except RefusedError as error:
                if error.code not in OUT_OF_GENERATION:
                    raise
                self._finish_rebalance()
                if self._generation in (None, generation):
                    why = "is no longer a member of its group; poll to join again" if self.is_subscribed else "is not one of the group's members"
                    raise ConsumerStateError(f"The offsets were not committed, because the consumer {why} ({error})") from None

    def _finish_rebalance(self) -> None:
        self._run_until(lambda: not self._is_rebalancing, self._settings.patience_s, may_rebalance=False)

    def _run_until(self, is_over: Callable[[], bool], timeout_s: float, may_rebalance: bool, wants_records: bool = False) -> None:
        end_s = monotonic() + timeout_s
        while True:
            self._wake.clear()
            self._step(may_rebalance, wants_records)
            left_s = end_s - monotonic()
            if is_over() or left_s <= 0:
                return
            self._wake.wait(min(left_s, STEP_S))

    def _step(self, may_rebalance: bool, wants_records: bool) -> None:
        """Take the results that have arrived, and begin what is due."""
        self._collect()
        if self._failure is None and self._background.is_free and self._is_metadata_due():
            self._read_metadata()
        if self._membership is not None:
            if may_rebalance:
                self._membership.hurry()
            if may_rebalance and not self._is_rebalancing and self._failure is None and self._must_join(self._membership):
                self._is_rebalancing = True
                self._committer.make_due()
            if self._is_rebalancing:
                self._maybe_join(self._membership)
                return
        self._assignment.maybe_look_up(self._background)
        self._committer.maybe_commit(self._generation)
        should_wait = wants_records or self._settings.fetch_bytes_min > 1  # a waiting fetch delays the records after a seek
        self._assignment.maybe_fetch(FETCH_WAIT_MS if should_wait else 0)

    def _must_join(self, membership: Membership) -> bool:
        if self._metadata_read_s is None:
            return False
        if self._generation is None or membership.status.is_outdated:
            return True
        has_other_partitions = any(self._assignment.metadata.count(name) != count for name, count in self._generation.counts.items())
        return has_other_partitions or self._generation.topics != self._wanted_topics()

    def _maybe_join(self, membership: Membership) -> None:
        """The automatic commit goes first, so that the next owners start after the returned records."""
        if self._has_asked_to_join:
            return
        self._committer.maybe_commit(self._generation)
        if self._background.is_free:
            membership.join(self._wanted_topics())
            self._has_asked_to_join = True

    def _collect(self) -> None:
        self._background.collect()
        self._assignment.collect()
        if self._membership is None:
            return
        status = self._membership.status
        if status.joining is not None:
            return
        if self._has_asked_to_join or status.generation is not self._generation:
            self._has_asked_to_join = False
            self._is_rebalancing = False
            self._failure = status.failure
            self._enter(status.generation)

    def _enter(self, generation: Generation | None) -> None:
        is_unbroken = generation is not None and self._generation is not None and generation.follows(self._generation)
        self._assignment.replace(generation.tps if generation is not None else (), keep_positions=is_unbroken)
        if generation is not None:
            self._assignment.forget_dropped(generation.topics)
        self._generation = generation
        self._forget_metadata()

    def _wanted_topics(self) -> frozenset[str]:
        return self._topics if self._pattern is None else self._assignment.metadata.matching

    def _forget_metadata(self) -> None:
        self._metadata_read_s = None
        self._metadata_version += 1

    def _is_metadata_due(self) -> bool:
        if self._metadata_read_s is None:
            return bool(self._topics or self._pattern)
        age_s = monotonic() - self._metadata_read_s
        if self._assignment.is_metadata_outdated:
            return age_s >= QUICK_PAUSE_S
        is_complete = self._assignment.has_all_leaders() and all(map(self._assignment.metadata.count, self._topics))
        return age_s >= (self._settings.metadata_age_s if is_complete else INCOMPLETE_METADATA_AGE_S)

    def _read_metadata(self) -> None:
        version = self._metadata_version
        names = set(self._topics)
        if self._generation is not None and not self._may_create_topics:
            names |= self._generation.counts.keys()
            names |= {name for name, _ in self._generation.tps}

        def done(metadata: MetadataSnapshot) -> None:
            if version == self._metadata_version:
                self._use_metadata(metadata)

        def failed(error: Exception) -> None:
            if not is_retriable(error):
                self._failure = error

        self._assignment.is_metadata_outdated = False
        self._background.start(partial(Client.snapshot, names=names, pattern=self._pattern, create=self._may_create_topics), done, failed)

    def _use_metadata(self, metadata: MetadataSnapshot) -> None:
        self._assignment.use_metadata(metadata)
        self._metadata_read_s = monotonic()
        self._may_create_topics = False
        for name in self._topics & metadata.topics.keys():
            code = metadata.topics[name].error_code
            if code in DENIED or code == ErrorCode.INVALID_TOPIC_EXCEPTION:
                self._failure = RefusedError(f"topic {name}", code, needs=self._client.access.needs(on_topic(name, "read")))
                self._forget_metadata()

    def _may_read(self) -> bool:
        return not self._is_rebalancing and self._metadata_read_s is not None

    def _is_ready(self) -> bool:
        has_joined = self._generation is not None or not self.is_subscribed
        return has_joined and self._may_read() and self._assignment.has_all_positions()

    def _has_failed(self) -> bool:
        return self._failure is not None or any(one.failure for one in self._assignment.partitions.values())

    def _check(self) -> None:
        """Raise a failure once. The next poll tries again."""
        failure = self._failure
        self._failure = None
        if failure is not None:
            raise failure
        self._assignment.check()
