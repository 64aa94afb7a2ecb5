"""Metrics with the names of kafka_exporter (github.com/danielqsj/kafka_exporter), so that its dashboards and alerts work.

kafka_exporter is one process per cluster. Here each node reports the partitions that it leads and the groups that it coordinates. The leader of the
metadata reports what concerns the whole cluster. So nothing is reported twice.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby, islice

from broker.metadata.image import MetadataImage
from broker.metrics import GAUGE, PIECE_SAMPLES, Family, Sample, gauge
from broker.node.parts.consumer_lag import GroupLag
from broker.node.parts.member import Member

_PARTITION = {
    "kafka_topic_partition_current_offset": "End of the committed records.",
    "kafka_topic_partition_oldest_offset": "First offset.",
    "kafka_topic_partition_leader": "Id of the leader.",
    "kafka_topic_partition_replicas": "Number of replicas.",
    "kafka_topic_partition_in_sync_replica": "Number of replicas that are in sync.",
    "kafka_topic_partition_under_replicated_partition": "1 if replicas are missing or behind.",
    "kafka_topic_partition_leader_is_preferred": "1 if the leader is the first replica.",
}
_OFFSET = {"kafka_consumergroup_current_offset": "Committed offset.", "kafka_consumergroup_lag": "Records that the group has not read yet."}
_SUM = {"kafka_consumergroup_lag_sum": "Records of a whole topic that the group has not read yet."}

Row = tuple[Mapping[str, str], Sequence[float]]


def families(member: Member, image: MetadataImage, node_id: int, is_controller: bool) -> Iterator[Family]:
    """All series of this node."""
    if is_controller:
        yield gauge("kafka_brokers", "Brokers of the cluster.", len(image.brokers))
        counts = tuple(Sample({"topic": name}, len(topic.partitions)) for name, topic in sorted(image.topics.items()))
        yield Family("kafka_topic_partitions", GAUGE, "Partitions of a topic.", counts)
    yield from _in_pieces(_PARTITION, _partitions(member, image, node_id))
    groups = list(member.consumer_lag.groups.values())
    yield from _in_pieces(_OFFSET, _offsets(groups))
    yield from _in_pieces(_SUM, _sums(groups))


def _in_pieces(series: Mapping[str, str], rows: Iterator[Row]) -> Iterator[Family]:
    """`series`: descriptions by name, in the order of the values of a row."""
    while piece := list(islice(rows, PIECE_SAMPLES)):
        for place, (name, help_text) in enumerate(series.items()):
            yield Family(name, GAUGE, help_text, tuple(Sample(labels, values[place]) for labels, values in piece))


def _partitions(member: Member, image: MetadataImage, node_id: int) -> Iterator[Row]:
    for name, topic in sorted(image.topics.items()):
        for one in topic.partitions:
            partition = member.replicas.by_id.get(one.group_id)
            if partition is None or not partition.leadership()[1]:
                continue
            wanted, in_sync = len(one.replicas), len(partition.isr())
            values = (partition.high_watermark, partition.log_start_offset, node_id, wanted, in_sync, in_sync < wanted, one.replicas[0] == node_id)
            yield {"topic": name, "partition": str(one.partition)}, values


def _offsets(groups: Sequence[GroupLag]) -> Iterator[Row]:
    for group in groups:
        for one in group.partitions:
            yield {"consumergroup": group.group, "topic": one.topic, "partition": str(one.partition)}, (one.offset, one.lag)


def _sums(groups: Sequence[GroupLag]) -> Iterator[Row]:
    for group in groups:
        for topic, partitions in groupby(group.partitions, key=lambda one: one.topic):
            yield {"consumergroup": group.group, "topic": topic}, (sum(one.lag for one in partitions),)
