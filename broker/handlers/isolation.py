"""Makes clients ask other brokers while this one is cut off from all of them.

librdkafka asks the broker that it has used last for metadata. If that one led all its partitions and is cut off, the client never learns of the new
leaders. It turns to another broker only when the connection is closed.
"""

from __future__ import annotations

from broker.handlers.broker import Broker
from broker.network.request import Request
from broker.protocol._generated.metadata import MetadataRequest


def close_if_cut_off(broker: Broker, request: Request) -> None:
    """Close the connection after the response to a Metadata request for named topics. Tools that list brokers or all topics stay connected."""
    cut_off = broker.controller.controller_id < 0 and len(broker.image.brokers) > 2 and len(broker.administration.alive()) == 1
    if cut_off and MetadataRequest.decode(request.buffer, request.position, request.api_version)[0].topics:
        request.close_after = True
