"""Requests of a member of a consumer group."""

from dataclasses import replace

from broker.metadata.levels import GROUP_KINDS
from chronik._kafka.protocol._generated.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse

JOIN = {"group_id": "g", "member_id": "m", "rebalance_timeout_ms": 1000, "subscribed_topic_names": ["events"], "topic_partitions": []}


def beat(groups, client, version=1, **fields):
    groups.broker.image = replace(groups.broker.image, feature_level=GROUP_KINDS)
    return client.call(ConsumerGroupHeartbeatRequest(**JOIN | fields), ConsumerGroupHeartbeatResponse, version)
