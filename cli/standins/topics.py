"""`kafka-topics`."""

from __future__ import annotations

import base64
import re
from argparse import Namespace

from chronik._jobs.client.losses import topic_losses
from chronik._jobs.client.overtaking import overtaking_lines
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic
from cli.standins.options import Options, connect, numbers, pairs, warn_each, warn_of


def run(name: str, arguments: list[str]) -> None:
    options = Options(name).for_client()
    options.actions("--list", "--create", "--describe", "--alter", "--delete")
    options.add_argument("--topic", help="except with --create, a regular expression")
    options.add_argument("--partitions", type=int)
    options.add_argument("--replication-factor", type=int)
    options.add_argument("--config", action="append", default=[], metavar="NAME=VALUE")
    options.switches("--if-exists", "--if-not-exists", "--exclude-internal", "--under-replicated-partitions", "--unavailable-partitions")
    given = options.read(arguments)
    if not given.topic and given.action not in ("list", "describe"):
        raise ValueError(f"--{given.action} needs --topic")
    if given.action != "create" and (given.config or given.replication_factor is not None):
        raise ValueError("--config and --replication-factor belong to --create; change settings with kafka-configs")
    if given.action == "alter" and given.partitions is None:
        raise ValueError("--alter needs --partitions")
    with connect(given) as client:
        if given.action == "create":
            _create(client, given)
            return
        for topic in _selected(client, given):
            if given.action == "list":
                print(topic.name)
            elif given.action == "describe":
                _describe(client, topic, given)
            elif given.action == "alter":
                warn_each(overtaking_lines(client, topic.name or "", given.partitions))
                topics.add_partitions(client, topic.name or "", given.partitions)
            else:
                warn_of(topic_losses(client, [topic.name or ""]))
                topics.delete(client, [topic.name or ""])


def _create(client: Client, given: Namespace) -> None:
    partitions, replicas = (-1 if count is None else count for count in (given.partitions, given.replication_factor))
    try:
        topics.create(client, given.topic, partitions, replicas, pairs(given.config, "--config"))
    except RefusedError as error:
        if error.code != ErrorCode.TOPIC_ALREADY_EXISTS:
            raise
        if not given.if_not_exists:  # scripts look for these words, on either stream
            print(f"Error while executing topic command : Topic '{given.topic}' already exists.")
            raise ValueError("TopicExistsException; add --if-not-exists to accept that") from None
    else:
        print(f"Created topic {given.topic}.")


def _selected(client: Client, given: Namespace) -> list[MetadataResponseTopic]:
    try:
        pattern = re.compile((given.topic or ".*").replace(",", "|").replace(" ", "").strip("\"'"))
    except re.error as error:
        raise ValueError(f"--topic is no regular expression: {error}") from None
    found = [one for one in client.metadata().topics if pattern.fullmatch(one.name or "") and not (given.exclude_internal and one.is_internal)]
    if not found and given.topic and given.action != "list" and not given.if_exists:
        raise ValueError(f"Topic '{given.topic}' does not exist as expected")
    return sorted(found, key=lambda one: one.name or "")


def _describe(client: Client, topic: MetadataResponseTopic, given: Namespace) -> None:
    partitions = sorted(topic.partitions, key=lambda one: one.partition_index)
    if given.under_replicated_partitions or given.unavailable_partitions:
        partitions = [
            one
            for one in partitions
            if (given.under_replicated_partitions and len(one.isr_nodes) < len(one.replica_nodes))
            or (given.unavailable_partitions and one.leader_id not in client.brokers)
        ]
    else:
        changed = ",".join(
            f"{row['name']}={row['value']}" for row in topics.settings(client, "topic", topic.name or "") if row["source"] != "default"
        )
        sizes = f"PartitionCount: {len(partitions)}\tReplicationFactor: {topics.summary(topic)['replicas']}"
        print(f"Topic: {topic.name}\tTopicId: {uuid_text(topic.topic_id)}\t{sizes}\tConfigs: {changed}")
    for one in partitions:
        replicas = f"Replicas: {numbers(one.replica_nodes)}\tIsr: {numbers(one.isr_nodes)}"
        print(f"\tTopic: {topic.name}\tPartition: {one.partition_index}\tLeader: {one.leader_id if one.leader_id >= 0 else 'none'}\t{replicas}")


def uuid_text(value: bytes) -> str:
    return base64.urlsafe_b64encode(value).decode().rstrip("=")
