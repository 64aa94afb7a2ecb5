"""The cluster and its brokers."""

from __future__ import annotations

from gateway.rest.v3.calls import CLUSTER, Call, Resource, only, route


def _cluster(call: Call) -> Resource:
    controller = call.client.metadata([]).controller_id
    return call.resource(
        "Cluster",
        (),
        "",
        controller=call.link("brokers", controller) if controller >= 0 else None,
        acls=call.link("acls"),
        brokers=call.link("brokers"),
        broker_configs=call.link("broker-configs"),
        consumer_groups=call.link("consumer-groups"),
        topics=call.link("topics"),
        partition_reassignments=call.link("topics", "-", "partitions", "-", "reassignment"),
    )


def _clusters(call: Call) -> Resource:
    return call.collection("Cluster", (), [_cluster(call)]) | {"metadata": {"self": call.clusters_url, "next": None}}


def _brokers(call: Call) -> Resource:
    brokers = (
        call.resource(
            "Broker",
            ("brokers", one.node_id),
            f"/broker={one.node_id}",
            broker_id=one.node_id,
            host=one.host,
            port=one.port,
            rack=one.rack,
            configs=call.link("brokers", one.node_id, "configs"),
            partition_replicas=call.link("brokers", one.node_id, "partition-replicas"),
        )
        for one in sorted(call.client.metadata([]).brokers, key=lambda one: one.node_id)
    )
    return call.collection("Broker", ("brokers",), brokers)


def find_broker(call: Call, broker: int) -> Resource:
    return only(_brokers(call), f"Broker {broker}", broker_id=broker)


routes = [
    route("GET", "/v3/clusters", _clusters),
    route("GET", CLUSTER, _cluster),
    route("GET", CLUSTER + "/brokers", _brokers),
    route("GET", CLUSTER + "/brokers/{broker:int}", find_broker),
]
