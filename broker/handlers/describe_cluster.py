"""DescribeCluster (key 60), versions 0-2: list the brokers and the controller.

v1 endpoint type (KIP-919; every controller is a broker here) · v2 fenced brokers (KIP-1073; here those that are down).
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.offline import offline_brokers
from broker.serving.permissions import OPEN, cluster_operations
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_cluster import DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse
from raft.core.cluster_id import shown_id

_BROKERS = 1
_CONTROLLERS = 2


def handle(services: Services, request: Request, body: DescribeClusterRequest) -> DescribeClusterResponse:
    if body.endpoint_type != _BROKERS:
        code = ErrorCode.MISMATCHED_ENDPOINT_TYPE if body.endpoint_type == _CONTROLLERS else ErrorCode.UNSUPPORTED_ENDPOINT_TYPE
        return DescribeClusterResponse(error_code=code, error_message="This is a broker; controllers have no endpoints of their own.")
    image = services.broker.image
    brokers, offline = [], offline_brokers(services.broker)
    for broker in services.brokers(request).values():
        fenced = broker.node_id in offline
        if fenced and not body.include_fenced_brokers:
            continue
        host, port = services.address(broker, request)
        brokers.append(DescribeClusterBroker(broker_id=broker.node_id, host=host, port=port, rack=broker.rack, is_fenced=fenced))
    controller_id = services.broker.controller.controller_id
    response = DescribeClusterResponse(
        cluster_id=shown_id(image.cluster_id),
        controller_id=controller_id if controller_id in services.brokers(request).keys() - offline else -1,
        brokers=brokers,
    )
    if body.include_cluster_authorized_operations:
        response.cluster_authorized_operations = cluster_operations(services.authorizer.rights(request.connection))
    return response


def on_error(body: DescribeClusterRequest, code: int, message: str) -> DescribeClusterResponse:
    return DescribeClusterResponse(error_code=code, error_message=message or None)


API = Api(
    DescribeClusterRequest,
    DescribeClusterResponse,
    versions=(0, 2),
    rights=OPEN,
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(DescribeClusterResponse),
)
