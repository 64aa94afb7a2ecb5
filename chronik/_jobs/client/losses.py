"""Counts the unfinished jobs and open letters that a change would drop, for the command, the admin API and the console.

A count never prevents the change. What the user may not see, or a leader does not answer, is named in `JobLosses.uncounted`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cached_property

from chronik._jobs.client.requests import ask, ask_all
from chronik._jobs.queries import END, JobQuery, JobState
from chronik._jobs.reports import JobLoss, JobLosses, State
from chronik._jobs.settings import TAKES_LETTERS, TOPIC_GROUP
from chronik._kafka.client.administration import groups, share_groups, topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, ClientError, RefusedError, UnsupportedApiError, ignoring
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._values.count import counted

Stops = Mapping[int, int] | None
"""A change drops the records below these offsets, by partition. None stands for the whole topic."""


class LossCount:
    """Adds up the losses of one change. A queue that is added twice counts once."""

    def __init__(self, client: Client, is_certain: bool = True) -> None:
        self._client = client
        self._is_certain = is_certain
        self._states: dict[tuple[str, str, bool], Counter[State]] = {}
        """It has the jobs by group and topic, and by whether they are letters."""
        self._partitions: dict[str, list[TopicPartition]] = {}
        self._topic_settings: dict[str, dict[str, str]] = {}
        self._uncounted: list[str] = []

    @cached_property
    def share_groups(self) -> list[str]:
        """These are all that the user may see."""
        rows, silent = groups.all_groups(self._client)
        self._uncounted += [f"broker {node} does not respond" for node in silent]
        return [row["group"] for row in rows if row["type"] == "share"]

    def readers_of(self, topic: str) -> list[str]:
        """Return the share groups that may have jobs in a topic."""
        candidates = {*self.share_groups, self._setting(topic, TOPIC_GROUP)} - {""}
        return [group for group in sorted(candidates) if any(name == topic for name, _ in self._partitions_of(group))]

    def add_topic(self, topic: str, stops: Stops = None) -> None:
        """Count the jobs and the open letters of all groups."""
        for group in self.readers_of(topic):
            self.add_queues(group, topic, stops)
        if self._setting(topic, TAKES_LETTERS).lower() == "true":
            self.add_all_letters(topic, stops)

    def add_queues(self, group: str, topic: str | None = None, stops: Stops = None, only_dying: bool = False) -> None:
        """Count the unfinished jobs of a group in one topic, or in all."""
        states = frozenset([JobState.DYING] if only_dying else JobState)
        tps = [tp for tp in self._partitions_of(group) if topic in (None, tp[0])]
        for name in sorted({name for name, _ in tps}):
            wanted = _below([number for own, number in tps if own == name], stops)
            self._add(group, [JobQuery(name, number, 0, stop, states, spans_max=0) for number, stop in wanted])

    def add_all_letters(self, topic: str, stops: Stops = None) -> None:
        """A deleted group may have left letters, so the group that the topic's name suggests is asked, too."""
        for group in sorted({*self.share_groups, topic.removeprefix("dlq.")}):
            self.add_letters(group, topic, stops)

    def add_letters(self, group: str, topic: str, stops: Stops = None) -> None:
        found = self._client.metadata([topic]).topics[0]
        if found.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            self._uncounted.append(f"you may not see the dead letters of group {group}")
        wanted = _below(range(len(found.partitions)), stops)
        self._add(group, [JobQuery(topic, number, 0, stop, spans_max=0, letters=True) for number, stop in wanted])

    def result(self) -> JobLosses:
        queues = [JobLoss(group, topic, dict(+states)) for (group, topic, _), states in sorted(self._states.items()) if states.total()]
        letters = sum(one.states.get("dead", 0) for one in queues)
        total = sum(sum(one.states.values()) for one in queues)
        return JobLosses(total - letters, letters, queues, list(dict.fromkeys(self._uncounted)), self._is_certain)

    @contextmanager
    def noting_errors(self) -> Iterator[None]:
        """End the count at an error. After a timeout, each further request would wait as long."""
        try:
            yield
        except ClientError as error:
            self._uncounted.append(str(error))

    def _add(self, group: str, queries: list[JobQuery]) -> None:
        """The queries concern one topic. If the user may not read that, the count goes on with the others."""
        states: Counter[State] = Counter()
        try:
            for query in queries:
                self._states[group, query.topic, query.letters] = states
                for answer in ask_all(self._client, group, query):
                    for state, _, jobs in answer.counts:
                        states["dead" if query.letters else state.value] += jobs
                    if answer.lacks_letters:
                        self._uncounted.append(f"the leader of {query.topic}-{query.partition} has room only for the oldest letters")
        except RefusedError as error:
            if error.code not in DENIED:
                raise
            self._uncounted.append(str(error))

    def _partitions_of(self, group: str) -> list[TopicPartition]:
        if group not in self._partitions:
            self._partitions[group] = []
            with suppress(UnsupportedApiError), ignoring(ErrorCode.GROUP_ID_NOT_FOUND):  # Kafka's answers for a consumer group
                self._partitions[group] = list(share_groups.positions(self._client, group))
        return self._partitions[group]

    def _setting(self, topic: str, name: str) -> str:
        """A user may be allowed to delete a topic, but not to see its settings."""
        if topic not in self._topic_settings:
            self._topic_settings[topic] = {TAKES_LETTERS: str(topic.startswith("dlq."))}
            with ignoring(*DENIED):
                self._topic_settings[topic] = topics.setting_values(self._client, "topic", topic)
        return self._topic_settings[topic].get(name, "").strip()


def _below(numbers: Iterable[int], stops: Stops) -> list[tuple[int, int]]:
    return [(number, END if stops is None else stops[number]) for number in numbers if stops is None or stops.get(number)]


def group_losses(client: Client, group: str, topic: str | None = None) -> JobLosses:
    """Return what the deletion of a group drops, or that of one of its topics from it."""
    count = LossCount(client)
    with count.noting_errors():
        count.add_queues(group, topic)
        if topic is None and (group in count.share_groups or count.result().queues):
            letter_topic = ask(client, group, JobQuery("", -1, letters=True)).letter_topic
            if letter_topic:
                count.add_letters(group, letter_topic)
    return count.result()


def topic_losses(client: Client, names: Iterable[str]) -> JobLosses:
    """Return what the deletion of topics drops."""
    count = LossCount(client)
    with count.noting_errors():
        for name in names:
            count.add_topic(name)
    return count.result()


def record_losses(client: Client, topic: str, stops: Mapping[int, int]) -> JobLosses:
    """Return what is dropped with the records below these offsets, by partition."""
    count = LossCount(client)
    with count.noting_errors():
        count.add_topic(topic, stops)
    return count.result()


def loss_lines(losses: JobLosses) -> list[str]:
    """Return a sentence for each loss, and none if nothing is dropped."""
    lines = [line for one in losses.queues for line in _lines_of(one, "drops" if losses.is_certain else "may drop")]
    return lines + [f"this may drop jobs that could not be counted: {reason}" for reason in losses.uncounted]


def _lines_of(loss: JobLoss, verb: str) -> Iterator[str]:
    place = f"of group {loss.group} in {loss.topic}"
    unfinished = {state: jobs for state, jobs in loss.states.items() if state != "dead"}
    if unfinished:
        states = ", ".join(f"{jobs} {state}" for state, jobs in sorted(unfinished.items()))
        yield f"this {verb} {counted(sum(unfinished.values()), 'unfinished job')} {place} ({states})"
    if "dead" in loss.states:
        yield f"this {verb} {counted(loss.states['dead'], 'open dead letter')} {place}"
