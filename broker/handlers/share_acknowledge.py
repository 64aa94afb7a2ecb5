"""ShareAcknowledge (key 79), versions 1-2: accept, release or reject records of a share group; responds when that is committed.

v2 renewal of locks (KIP-1222). After NOT_LEADER_OR_FOLLOWER the acknowledgement may or may not be committed.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import WHOLE_BYTES, Api, only_code
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from broker.serving.shares import ELEMENTS_MAX, SHARE_CONSUMER, ShareRequest, named_partitions, topic_and_index
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.share_acknowledge import (
    LeaderIdAndEpoch,
    NodeEndpoint,
    PartitionData,
    ShareAcknowledgeRequest,
    ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
)
from chronik._kafka.sharing import CLOSE, OPEN


def handle(services: Services, request: Request, body: ShareAcknowledgeRequest, reply: Reply) -> None:
    if body.share_session_epoch == OPEN:
        raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, "Only ShareFetch opens a share session.")
    named, sessions = named_partitions(services, body.topics), services.broker.shares.sessions
    session = sessions.resume(body.group_id or "", body.member_id or "", body.share_session_epoch, request.connection)
    share = ShareRequest(services, request, session)
    share.acknowledge(named, body.is_renew_ack, lambda: reply(_response(share)))
    if body.share_session_epoch == CLOSE:
        sessions.end(session)
    share.maybe_let_pass()


def _response(share: ShareRequest) -> ShareAcknowledgeResponse:
    topics: dict[bytes, list[PartitionData]] = {}
    for partition_id, (code, message) in share.acknowledged.items():
        topic_id, index = topic_and_index(partition_id)
        leader = LeaderIdAndEpoch(**share.hint(partition_id, code)._asdict())
        topics.setdefault(topic_id, []).append(PartitionData(partition_index=index, error_code=code, error_message=message, current_leader=leader))
    return ShareAcknowledgeResponse(
        acquisition_lock_timeout_ms=share.lock_ms,
        responses=[ShareAcknowledgeTopicResponse(topic_id=topic_id, partitions=partitions) for topic_id, partitions in topics.items()],
        node_endpoints=[NodeEndpoint(**one._asdict()) for one in share.endpoints()],
    )


API = Api(
    ShareAcknowledgeRequest,
    ShareAcknowledgeResponse,
    versions=(1, 2),
    rights=SHARE_CONSUMER,
    handler=replying(handle),
    on_error=lambda body, code, message: ShareAcknowledgeResponse(error_code=code, error_message=message or None),
    error_body=only_code(ShareAcknowledgeResponse),
    steady=True,
    elements_max=ELEMENTS_MAX,
    urgent_bytes=WHOLE_BYTES,
)
