"""Health warns before a limit that grows with time refuses anything."""

from broker.metadata.image import BrokerImage, MetadataImage, PartitionImage, TopicImage
from broker.metadata.operations.draft import ControllerPolicy
from broker.node.health.near_limits import cluster_uses, near_limits, node_uses


def reasons(uses):
    return [one.reason.partition(" is used")[0] for one in near_limits(uses)]


def test_a_cluster_warns_at_four_fifths():
    topics = {"t": TopicImage("t", b"", tuple(PartitionImage(number, b"", (1,), ()) for number in range(9)))}
    image = MetadataImage(
        brokers={1: BrokerImage(1, "", 0, "")}, topics=topics, users=dict.fromkeys(range(8_000)), quotas=dict.fromkeys(range(7_999))
    )
    found = reasons(cluster_uses(image, ControllerPolicy(replicas_per_broker_max=10)))
    assert found == ["90 % of the limit for replicas", "80 % of the limit for users"]
    assert reasons(cluster_uses(MetadataImage(), ControllerPolicy())) == []


def test_a_node_warns_until_its_state_is_full():
    def warned(used):
        return reasons(node_uses({"state machine of groups": (used, 100), "state of share groups": (0, 100)}, []))

    assert [warned(59), warned(60), warned(75)] == [[], ["80 % of the limit for memory for groups"], []]
