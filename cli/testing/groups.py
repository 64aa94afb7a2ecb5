"""Settings and lag of the groups of a test cluster."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from chronik._kafka.client import groups, topics
from chronik._kafka.client.client import Client
from chronik._kafka.client.errors import RefusedError, UnreachableError
from chronik._kafka.errors import ErrorCode
from cli.testing.clusters import Cluster, ClusterError


@contextmanager
def _client(cluster: Cluster) -> Iterator[Client]:
    try:
        with Client([("127.0.0.1", node.kafka_port) for node in cluster.running()]) as client:
            yield client
    except (RefusedError, UnreachableError) as error:
        raise ClusterError(str(error)) from error


def configure_group(cluster: Cluster, group: str, config: Mapping[str, str]) -> None:
    with _client(cluster) as client:
        topics.change_settings(client, "group", group, config)


def group_lag(cluster: Cluster, group: str) -> int | None:
    with _client(cluster) as client:
        try:
            partitions = groups.describe(client, group)["partitions"]
        except RefusedError as error:
            if error.code != ErrorCode.GROUP_ID_NOT_FOUND:
                raise
            return None
    lags = [one["lag"] for one in partitions if one["end_offset"] != 0]
    return sum(lags) if partitions and None not in lags else None
