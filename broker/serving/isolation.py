"""Makes clients ask other brokers while this one is cut off from all of them.

librdkafka asks the broker that it has used last for metadata. If that one led all its partitions and is cut off, the client never learns of the new
leaders. It turns to another broker only when the connection is closed.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.broker import Broker
from chronik._kafka.protocol._generated.metadata import MetadataRequest


def is_cut_off(broker: Broker) -> bool:
    """Whether this broker reaches no other, and the others may have a majority."""
    return broker.controller.controller_id < 0 and len(broker.image.brokers) > 2 and len(broker.administration.alive()) <= 1


def close_if_cut_off(broker: Broker, request: Request) -> None:
    """Close the connection after the response to a Metadata request for named topics.

    Tools that list brokers or all topics stay connected. So do clients of partitions whose only replica is here, because these still work.
    """
    if not is_cut_off(broker):
        return
    image = broker.image
    asked = MetadataRequest.decode(request.buffer, request.position, request.api_version)[0].topics or ()
    topics = (image.topics.get(name) if name else image.topics_by_id.get(id_) for name, id_ in {(one.name, one.topic_id) for one in asked})
    alone = (broker.node_id,)
    if asked and not any(one.replicas == alone for topic in topics if topic is not None for one in topic.partitions):
        request.close_after = True
