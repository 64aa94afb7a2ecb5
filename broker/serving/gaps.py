"""Tells Kafka's consumers that thinning has deleted records which they have not read (docs/adr/0138). Loop thread only.

The protocol has one way to say so: OFFSET_OUT_OF_RANGE. A broker does not know the consumer's `auto.offset.reset`. Without a reset, the consumer
reports the error. With one, it asks for the first or last offset, and would repeat the kept records or miss them. So that question gets the offset
at which the consumer stands, and its next fetch passes the gap.
"""

from __future__ import annotations

from typing import Final

from broker.network.request import ClientConnection, GapNotice
from broker.partition.api import Partition, ReadResult
from broker.serving.nearest import LIBRDKAFKA
from chronik._kafka.errors import ErrorCode

TOLD_CLIENTS: Final = LIBRDKAFKA | {"apache-kafka-java", "kafka-python"}
"""These ask for the new offset on the connection that has got the error. Other clients pass gaps without one."""
NOTICES_MAX: Final = 16_384
"""A connection remembers so many partitions. Its consumer passes the gaps of further ones without an error."""
OUT_OF_RANGE: Final = ReadResult(ErrorCode.OFFSET_OUT_OF_RANGE)


def must_tell(connection: ClientConnection, partition: Partition, offset: int) -> bool:
    """Return whether a fetch at `offset`, which is below a gap, gets OFFSET_OUT_OF_RANGE. That happens once for each gap."""
    if connection.software[0] not in TOLD_CLIENTS or not partition.leadership()[1]:
        return False
    known = connection.gap_notices.pop(partition.group_id, None)
    if offset < partition.log_start_offset or len(connection.gap_notices) >= NOTICES_MAX:
        return False
    intact_offset = partition.intact_offset
    begins_at_start = offset == partition.log_start_offset
    is_news = not begins_at_start and (known is None or known.intact_offset < intact_offset)
    connection.gap_notices[partition.group_id] = GapNotice(intact_offset, offset if is_news else None)
    return is_news


def take_reset_offset(connection: ClientConnection, partition: Partition) -> int | None:
    """Return where the consumer stands, if it was just told of a gap and now asks for the first or last offset. Otherwise None."""
    known = connection.gap_notices.get(partition.group_id)
    if known is None or known.reset_offset is None:
        return None
    connection.gap_notices[partition.group_id] = GapNotice(known.intact_offset, None)
    return max(known.reset_offset, partition.log_start_offset)


def note_seek(connection: ClientConnection, partition: Partition, offset: int) -> None:
    """Note the result of a lookup by time. A consumer that begins there wants the records that are left."""
    is_below_gap = 0 <= offset < partition.kept.deleted_end
    if is_below_gap and len(connection.gap_notices) < NOTICES_MAX:
        connection.gap_notices[partition.group_id] = GapNotice(partition.intact_offset, None)
