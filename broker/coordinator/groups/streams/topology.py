"""Validation of a topology, and the tasks and internal topics that follow from it. Pure.

A subtopology has one task for each partition of its largest input. Inputs are source topics, which users create, and repartition topics, which
other subtopologies write. Repartition topics and the changelogs of state stores are the internal topics.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.metadata.topic_names import is_topic_name
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.streams_group_heartbeat import Status, Subtopology, TopicInfo, Topology
from wal.entry import META_TOPIC

TASKS_MAX = 10_000
TOPICS_MAX, TOPIC_SETTINGS_MAX = 5_000, 20_000
ID_CHARACTERS_MAX = 255
NAMES_SHOWN = 5


class StatusCode(IntEnum):
    MISSING_SOURCE_TOPICS = 1
    INCORRECTLY_PARTITIONED_TOPICS = 2
    MISSING_INTERNAL_TOPICS = 3
    SHUTDOWN_APPLICATION = 4
    ASSIGNMENT_DELAYED = 5
    MISSING_CLIENT_TAGS = 6

    def because(self, detail: str) -> Status:
        return Status(status_code=self, status_detail=detail)


class Layout(NamedTuple):
    """`sizes`: partitions that each topic has or needs. `tasks`: their number by subtopology; none while there is a `problem`."""

    sizes: Mapping[str, int] = {}
    tasks: Mapping[str, int] = {}
    problem: Status | None = None
    to_create: Sequence[TopicInfo] = ()


class _PartitionsError(Exception):
    """The partition counts of the existing topics do not fit the topology."""


def inputs_of(part: Subtopology) -> list[str]:
    return [*part.source_topics, *(topic.name for topic in part.repartition_source_topics)]


def topics_of(topology: Topology) -> Iterator[str]:
    for part in topology.subtopologies:
        yield from inputs_of(part)
        yield from part.repartition_sink_topics
        yield from (topic.name for topic in part.state_changelog_topics)


def readers_of(topology: Topology) -> dict[str, Subtopology]:
    return {name: part for part in topology.subtopologies for name in inputs_of(part)}


def _internal_topics(topology: Topology) -> dict[str, TopicInfo]:
    return {topic.name: topic for part in topology.subtopologies for topic in (*part.state_changelog_topics, *part.repartition_source_topics)}


def _sources(topology: Topology) -> set[str]:
    return {name for part in topology.subtopologies for name in part.source_topics}


def listed(names: Collection[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(sorted(names)[:NAMES_SHOWN]) + more


def normalize(topology: Topology) -> None:
    """Sort the lists whose order has no meaning, so that the topologies of members can be compared."""
    topology.subtopologies.sort(key=lambda part: part.subtopology_id)
    for part in topology.subtopologies:
        part.repartition_sink_topics.sort()
        part.state_changelog_topics.sort(key=lambda topic: topic.name)
        for topic in (*part.state_changelog_topics, *part.repartition_source_topics):
            topic.topic_configs.sort(key=lambda config: config.key)


def check_topology(topology: Topology) -> None:
    """Raise KafkaError unless it could run with suitable topics."""
    parts, readers = topology.subtopologies, readers_of(topology)
    _require(len(list(topics_of(topology))) <= TOPICS_MAX, f"it lists more than {TOPICS_MAX} topics")
    settings = sum(len(topic.topic_configs) for part in parts for topic in (*part.state_changelog_topics, *part.repartition_source_topics))
    _require(settings <= TOPIC_SETTINGS_MAX, f"its topics have more than {TOPIC_SETTINGS_MAX} settings")
    for part in parts:
        _check_subtopology(part)
    for name in topics_of(topology):
        _require(is_topic_name(name) and name not in (GROUPS_TOPIC, TRANSACTIONS_TOPIC, META_TOPIC), f"it may not use a topic named {name[:255]!r}")
    _require(len({part.subtopology_id for part in parts}) == len(parts), "two subtopologies have the same id")
    _require(len(readers) == sum(len(inputs_of(part)) for part in parts), "it reads a topic twice")
    unsized = readers.keys() - _sizes_of_inputs(topology, dict.fromkeys(_sources(topology), 1)).keys()
    _require(not unsized, f"no source topic leads to the repartition topics {listed(unsized)}")


def _check_subtopology(part: Subtopology) -> None:
    if part.source_topic_regex:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Streams groups do not support patterns. Name the source topics, or use group.protocol=classic.")
    _require(len(part.subtopology_id) <= ID_CHARACTERS_MAX, f"the id of a subtopology has more than {ID_CHARACTERS_MAX} characters")
    _require(inputs_of(part), f"subtopology {part.subtopology_id} reads no topic")
    _require(all(topic.partitions == 0 for topic in part.state_changelog_topics), "a changelog has a partition count of its own")
    _require(all(topic.partitions >= 0 for topic in part.repartition_source_topics), "a repartition topic has a negative partition count")
    for joined in part.copartition_groups:
        sources = all(0 <= place < len(part.source_topics) for place in joined.source_topics)
        repartitioned = all(0 <= place < len(part.repartition_source_topics) for place in joined.repartition_source_topics)
        _require(sources and repartitioned and not joined.source_topic_regex, "a copartition group has a topic that its subtopology does not read")


def _require(condition: object, problem: str) -> None:
    if not condition:
        raise KafkaError(ErrorCode.STREAMS_INVALID_TOPOLOGY, f"The topology is invalid: {problem}.")


def lay_out(topology: Topology, existing: Mapping[str, int]) -> Layout:
    """`topology` is valid. `existing`: partition counts of the topics that exist."""
    if missing := _sources(topology) - existing.keys():
        return Layout(problem=StatusCode.MISSING_SOURCE_TOPICS.because(f"Source topics {listed(missing)} are missing. Create them."))
    try:
        sizes, tasks = _sizes_and_tasks(topology, existing)
    except _PartitionsError as error:
        return Layout(problem=StatusCode.INCORRECTLY_PARTITIONED_TOPICS.because(str(error)))
    absent = {name: topic.replaced("partitions", sizes[name]) for name, topic in _internal_topics(topology).items() if name not in existing}
    if absent:
        return Layout(sizes, {}, StatusCode.MISSING_INTERNAL_TOPICS.because(f"Internal topics are missing: {listed(absent)}."), list(absent.values()))
    return Layout(sizes, tasks)


def _sizes_and_tasks(topology: Topology, existing: Mapping[str, int]) -> tuple[dict[str, int], dict[str, int]]:
    sizes = _sizes_of_inputs(topology, existing)
    tasks: dict[str, int] = {}
    changelogs: dict[str, int] = {}
    for part in topology.subtopologies:
        _copartition(part, sizes)
        count = tasks[part.subtopology_id] = max(sizes[name] for name in inputs_of(part))
        for topic in part.state_changelog_topics:
            changelogs[topic.name] = max(count, changelogs.get(topic.name, 0))
    sizes = changelogs | sizes  # the input of a table may also be its changelog
    for name, size in sizes.items():
        if existing.get(name, size) != size:
            raise _PartitionsError(f"Internal topic {name} has {existing[name]} partitions, but needs {size}. Reset the application.")
    if sum(tasks.values()) > TASKS_MAX:
        raise _PartitionsError(f"The topology has {sum(tasks.values())} tasks; the limit is {TASKS_MAX}. Use fewer partitions.")
    return sizes, tasks


def _sizes_of_inputs(topology: Topology, existing: Mapping[str, int]) -> dict[str, int]:
    """A repartition topic without a size gets that of its writer's largest known input. Not all are known: foreign-key joins make cycles."""
    sizes = {name: existing[name] for name in sorted(_sources(topology))}
    sizes |= {topic.name: topic.partitions for part in topology.subtopologies for topic in part.repartition_source_topics if topic.partitions}
    readers, waiting = readers_of(topology), deque(topology.subtopologies)
    finished = set()
    while waiting:
        part = waiting.popleft()
        if part.subtopology_id in finished or not (size := max(sizes.get(name, 0) for name in inputs_of(part))):
            continue
        finished.add(part.subtopology_id)
        for name in part.repartition_sink_topics:
            if name in readers and name not in sizes:
                sizes[name] = size
                waiting.append(readers[name])
    return sizes


def _copartition(part: Subtopology, sizes: dict[str, int]) -> None:
    """Give joined topics the same size: that of those which cannot change, or else the largest."""
    for joined in part.copartition_groups:
        internal = [part.repartition_source_topics[place] for place in joined.repartition_source_topics]
        fixed = [part.source_topics[place] for place in joined.source_topics] + [topic.name for topic in internal if topic.partitions]
        if len({sizes[name] for name in fixed}) > 1:
            counts = listed([f"{name} has {sizes[name]}" for name in fixed])
            raise _PartitionsError(f"Joined topics need the same number of partitions, but {counts}. Repartition one side.")
        size = sizes[fixed[0]] if fixed else max((sizes[topic.name] for topic in internal), default=0)
        sizes.update({topic.name: size for topic in internal})
