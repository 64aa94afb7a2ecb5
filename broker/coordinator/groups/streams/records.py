"""Values of a streams group's records, in Kafka's format (docs/formats/streams-groups.md). Readers raise RecordFormatError."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum
from typing import TypeVar

from broker.coordinator.groups.consumer.member import Progress
from broker.coordinator.groups.streams.assignor import Standbys
from broker.coordinator.groups.streams.member import Address, Copy, Current, Details, Role, by_subtopology
from broker.coordinator.runtime.reader import Reader, RecordFormatError
from broker.coordinator.runtime.writer import Writer
from chronik._kafka.protocol._generated.streams_group_heartbeat import CopartitionGroup, KeyValue, Subtopology, TopicInfo, Topology

_NULL, _NOT_NULL = -1, 1
_FIRST_STATE = 1
_VALIDATED_TAG, _SETTINGS_TAG = 0, 1
_REPLICAS, _TAGS = "num.standby.replicas", "rack.aware.assignment.tags"

T = TypeVar("T")


class RecordType(IntEnum):
    GROUP_EPOCH = 17
    DETAILS = 19
    TARGET_EPOCH = 20
    TARGET = 21
    CURRENT = 22
    TOPOLOGY = 23


def _writing(value: Writer, items: Collection[T]) -> Iterator[T]:
    """Write an array of structures. The caller writes the fields of each."""
    value.count(len(items))
    for item in items:
        yield item
        value.tags()


def _reading(reader: Reader) -> Iterator[None]:
    for _ in range(reader.count()):
        yield
        reader.tags()


def _write_pairs(value: Writer, pairs: Collection[tuple[str, str]]) -> None:
    for key, text in _writing(value, pairs):
        value.text(key)
        value.text(text)


def _read_pairs(reader: Reader) -> list[tuple[str, str]]:
    return [(reader.text(), reader.text()) for _ in _reading(reader)]


def write_group(epoch: int, topics_hash: int, standbys: Standbys, validated_epoch: int) -> Writer:
    """`validated_epoch`: that of the topology if its topics are in order, else -1."""
    value, validated, settings = Writer(), Writer(), Writer()
    value.int32(epoch)
    value.int64(topics_hash)
    validated.int32(validated_epoch)
    _write_pairs(settings, [(_REPLICAS, str(standbys.replicas)), (_TAGS, ",".join(standbys.tags))])
    value.tags({_SETTINGS_TAG: settings} if validated_epoch == -1 else {_VALIDATED_TAG: validated, _SETTINGS_TAG: settings})
    return value


def read_group(reader: Reader) -> tuple[int, int, Standbys]:
    epoch, topics_hash, tagged = reader.int32(), reader.int64(), reader.tags().get(_SETTINGS_TAG)
    settings = dict(_read_pairs(Reader(tagged, flexible=True))) if tagged else {}
    try:
        return epoch, topics_hash, standbys_of(int(settings.get(_REPLICAS, 0)), settings.get(_TAGS, ""))
    except ValueError as error:
        raise RecordFormatError(f"{_REPLICAS} is not a number") from error


def standbys_of(replicas: int, tags: str) -> Standbys:
    return Standbys(replicas, tuple(filter(None, tags.split(","))))


def write_details(details: Details) -> Writer:
    value = Writer()
    for text in (details.instance_id, details.rack_id, details.client_id, details.client_host):
        value.text(text)
    value.int32(details.rebalance_timeout_ms)
    value.int32(details.topology_epoch)
    value.text(details.process_id)
    value.int8(_NULL if details.endpoint is None else _NOT_NULL)
    if details.endpoint is not None:
        host, port = details.endpoint
        value.text(host)
        value.data += port.to_bytes(2)
        value.tags()
    _write_pairs(value, sorted(details.tags.items()))
    value.tags()
    return value


def read_details(reader: Reader) -> Details:
    client = reader.nullable(), reader.nullable(), reader.text(), reader.text()
    return Details(*client, reader.int32(), reader.int32(), reader.text(), _read_endpoint(reader), dict(_read_pairs(reader)))


def _read_endpoint(reader: Reader) -> Address | None:
    if reader.int8() != _NOT_NULL:
        return None
    endpoint = reader.text(), reader.int16() & 0xFFFF
    reader.tags()
    return endpoint


def _write_copies(value: Writer, copies: Collection[Copy], epochs: Mapping[Copy, int] | None) -> None:
    for role in Role:
        parts = by_subtopology(copies, role)
        value.count(len(parts))
        for name, numbers in parts.items():
            value.text(name)
            value.int32s(numbers)
            tagged = {}
            if epochs is not None and role is Role.ACTIVE:
                tagged[0] = Writer()
                tagged[0].int32s([epochs[Copy(role, (name, number))] for number in numbers])
            value.tags(tagged)


def _read_copies(reader: Reader) -> dict[Copy, int]:
    copies = {}
    for role in Role:
        for _ in range(reader.count()):
            name, numbers, tagged = reader.text(), reader.int32s(), reader.tags().get(0)
            epochs = iter(Reader(tagged, flexible=True).int32s() if tagged else ())
            for number in numbers:
                copies[Copy(role, (name, number))] = next(epochs, 0)
    return copies


def write_target(target: Collection[Copy]) -> Writer:
    value = Writer()
    _write_copies(value, target, None)
    value.tags()
    return value


def read_target(reader: Reader) -> frozenset[Copy]:
    return frozenset(_read_copies(reader))


def write_current(current: Current) -> Writer:
    value = Writer()
    value.int32(current.epoch)
    value.int32(current.previous_epoch)
    value.int8(current.progress + _FIRST_STATE)
    for copies in (current.assigned, current.revoking):
        _write_copies(value, copies, copies)
    value.tags()
    return value


def read_current(reader: Reader) -> Current:
    epoch, previous_epoch, state = reader.int32(), reader.int32(), reader.int8()
    if not 0 <= state - _FIRST_STATE < len(Progress):
        raise RecordFormatError(f"member state {state} is unknown")
    return Current(epoch, previous_epoch, Progress(state - _FIRST_STATE), _read_copies(reader), _read_copies(reader))


def write_topology(topology: Topology) -> Writer:
    value = Writer()
    value.int32(topology.epoch)
    for part in _writing(value, topology.subtopologies):
        value.text(part.subtopology_id)
        value.texts(part.source_topics)
        value.texts(part.source_topic_regex)
        _write_topics(value, part.state_changelog_topics)
        value.texts(part.repartition_sink_topics)
        _write_topics(value, part.repartition_source_topics)
        for joined in _writing(value, part.copartition_groups):
            for places in (joined.source_topics, joined.source_topic_regex, joined.repartition_source_topics):
                value.count(len(places))
                for place in places:
                    value.int16(place)
    value.tags()
    return value


def _write_topics(value: Writer, topics: Collection[TopicInfo]) -> None:
    for topic in _writing(value, topics):
        value.text(topic.name)
        value.int32(topic.partitions)
        value.int16(topic.replication_factor)
        _write_pairs(value, [(config.key, config.value) for config in topic.topic_configs])


def read_topology(reader: Reader) -> Topology:
    return Topology(epoch=reader.int32(), subtopologies=[_read_subtopology(reader) for _ in _reading(reader)])


def _read_subtopology(reader: Reader) -> Subtopology:
    def places() -> list[int]:
        return [reader.int16() for _ in range(reader.count())]

    return Subtopology(
        subtopology_id=reader.text(),
        source_topics=reader.texts(),
        source_topic_regex=reader.texts(),
        state_changelog_topics=[_read_topic(reader) for _ in _reading(reader)],
        repartition_sink_topics=reader.texts(),
        repartition_source_topics=[_read_topic(reader) for _ in _reading(reader)],
        copartition_groups=[
            CopartitionGroup(source_topics=places(), source_topic_regex=places(), repartition_source_topics=places()) for _ in _reading(reader)
        ],
    )


def _read_topic(reader: Reader) -> TopicInfo:
    topic = TopicInfo(name=reader.text(), partitions=reader.int32(), replication_factor=reader.int16())
    topic.topic_configs = [KeyValue(key=key, value=text) for key, text in _read_pairs(reader)]
    return topic
