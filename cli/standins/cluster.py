"""The commands that only look at a cluster. Compose files use them as health checks."""

from __future__ import annotations

import time

from chronik._kafka.client.errors import UnreachableError, check
from chronik._kafka.protocol._generated import describe_quorum
from chronik._kafka.protocol.api_keys import APIS
from cli.standins.options import Options, connect, numbers


def api_versions(name: str, arguments: list[str]) -> None:
    """A broker that cannot be reached at its advertised address is shown, but is no failure, as in Kafka."""
    with connect(Options(name).for_client().read(arguments)) as client:
        for broker in client.metadata([]).brokers:
            heading = f"{broker.host}:{broker.port} (id: {broker.node_id} rack: {broker.rack or 'null'}) ->"
            try:
                versions = sorted(client.broker(broker.node_id).versions().items())
            except OSError as error:
                print(f"{heading} ERROR: {error}")
                continue
            lines = (f"\t{APIS[key].name if key in APIS else 'UNKNOWN'}({key}): {first} to {last}" for key, (first, last) in versions)
            print(f"{heading} (", ",\n".join(lines), ")", sep="\n")


def cluster_id(name: str, arguments: list[str]) -> None:
    options = Options(name).for_client("--config", "-c")
    options.add_argument("command", choices=["cluster-id"])
    with connect(options.read(arguments)) as client:
        print(f"Cluster ID: {client.cluster_id}")


def quorum(name: str, arguments: list[str]) -> None:
    options = Options(name).for_client()
    options.add_argument("command", choices=["describe"])
    options.actions("--status")
    partitions = [describe_quorum.DescribeQuorumRequestPartitionData(partition_index=0)]
    topic = describe_quorum.DescribeQuorumRequestTopicData(topic_name="__cluster_metadata", partitions=partitions)
    with connect(options.read(arguments)) as client:

        def attempt() -> describe_quorum.DescribeQuorumResponsePartitionData:
            answer = client.any().ask(describe_quorum.DescribeQuorumRequest(topics=[topic]), describe_quorum.DescribeQuorumResponse)
            check(answer.error_code, "describe the quorum", answer.error_message)
            found = answer.topics[0].partitions[0]
            check(found.error_code, "describe the quorum", found.error_message)
            return found

        found = client.retry(attempt)
        voters, observers = (f"[{numbers(one.replica_id for one in some)}]" for some in (found.current_voters, found.observers))
        status = {
            "ClusterId": client.cluster_id,
            "LeaderId": found.leader_id,
            "LeaderEpoch": found.leader_epoch,
            "HighWatermark": found.high_watermark,
        }
        for label, value in {**status, "CurrentVoters": voters, "CurrentObservers": observers}.items():
            print(f"{label + ':':<24}{value}")


def consumer_groups(name: str, arguments: list[str]) -> None:
    from chronik._kafka.client.administration import groups

    options = Options(name).for_client()
    options.actions("--list", "--describe")
    options.add_argument("--group", action="append", default=[])
    options.switches("--all-groups")
    given = options.read(arguments)
    if given.action == "describe" and not (given.group or given.all_groups):
        raise ValueError("--describe needs --group or --all-groups")
    with connect(given) as client:
        listed, silent = ([], []) if given.group else groups.all_groups(client)
        if silent:
            raise UnreachableError(f"the groups of the brokers {numbers(silent)} are unknown, because these do not respond")
        for group in given.group or [row["group"] for row in listed if row["type"].lower() in ("classic", "consumer")]:
            if given.action == "list":
                print(group)
                continue
            rows = [["GROUP", "TOPIC", "PARTITION", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "CONSUMER-ID"]]
            for row in groups.describe(client, group)["partitions"]:
                values = (row[key] for key in ("topic", "partition", "offset", "end_offset", "lag", "member"))
                rows.append([group, *("-" if value is None else str(value) for value in values)])
            widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
            print("", *(" ".join(map(str.ljust, line, widths)).rstrip() for line in rows), sep="\n")


def ready(name: str, arguments: list[str]) -> None:
    """`cub kafka-ready` of Confluent's image waits for a number of brokers."""
    options = Options(name).for_client("--config", "-c")
    options.add_argument("command", choices=["kafka-ready"])
    options.add_argument("brokers", type=int)
    options.add_argument("seconds", type=float)
    given = options.read(arguments)
    end = time.monotonic() + given.seconds
    with connect(given, given.seconds) as client:
        while (count := len(client.metadata([]).brokers)) < given.brokers:
            if time.monotonic() > end:
                raise UnreachableError(f"only {count} of {given.brokers} brokers are there after {given.seconds:g} s")
            time.sleep(0.25)
