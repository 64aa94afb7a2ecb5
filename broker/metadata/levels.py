"""Feature levels: the formats that a cluster may store and send (docs/adr/0091).

A feature that needs a new format calls `check_finalized`. Code that can choose between an old and a new format asks `is_finalized`.
"""

from __future__ import annotations

from typing import Final

from broker.metadata.image import MetadataImage
from chronik._kafka.errors import ErrorCode, KafkaError

TASKS: Final = 1
CREDENTIALS: Final = 2
TRASH: Final = 3
LIMITS: Final = 3
"""Of tasks. They are a field of a record, which older nodes ignore."""
ACLS: Final = 4
RANGES: Final = 5
"""No record type: ranges of emptied entries in the logs of partitions (`wal.gaps`)."""
QUOTAS: Final = 6
DELEGATION_TOKENS: Final = 7
MANY_ACLS: Final = 7
"""No record type: older nodes index all ACLs again after each change, and do not know `DeleteAcls.part`."""
GROUP_KINDS: Final = 7
"""Settings of groups, and the records and entries of consumer, share and streams groups."""
FOLLOWER_READS: Final = 7
"""No record type: a broker of this level serves consumers as a follower."""
MIRRORS: Final = 7
LARGE_BATCHES: Final = 7

AUTOMATIC_MAX: Final = 7
"""Up to this level, which is that of 0.2.0, the first use raises the level (`Draft.use_level`). Above it, only an administrator does."""
RELEASE_0_3: Final = 8
"""All formats that 0.3.0 adds."""
RELEASE_0_4: Final = 9
"""All formats that 0.4.0 adds."""
RELEASE_0_5: Final = 10
"""All formats that 0.5.0 adds."""
RELEASE_0_6: Final = 11
"""All formats that 0.6.0 adds."""
RELEASE_0_7: Final = 12
"""All formats that 0.7.0 adds. Older nodes would show another id for a cluster that begins with it (`raft.core.cluster_id`)."""
RELEASE_0_8: Final = 13
"""All formats that 0.8.0 adds."""
RELEASE_0_9: Final = 14
"""All formats that 0.9.0 adds."""

FEATURE_LEVEL: Final = RELEASE_0_9
"""The highest level that this version knows. New clusters begin with it."""
RELEASES: Final = {
    AUTOMATIC_MAX: "0.2.0",
    RELEASE_0_3: "0.3.0",
    RELEASE_0_4: "0.4.0",
    RELEASE_0_5: "0.5.0",
    RELEASE_0_6: "0.6.0",
    RELEASE_0_7: "0.7.0",
    RELEASE_0_8: "0.8.0",
    RELEASE_0_9: "0.9.0",
}
"""The first release that knows each level. A release that adds no format has no level of its own."""


def is_finalized(image: MetadataImage, level: int) -> bool:
    """Whether the formats of `level` may be stored and sent. Once true, it stays true."""
    return image.feature_level >= level


def not_finalized_text(level: int, feature: str) -> str:
    """`feature` begins the sentence, in the singular: "Tiered storage"."""
    return (
        f"{feature} needs the upgrade to {RELEASES[level]} to be finalized, because older versions do not know it. "
        "Upgrade all nodes, then run: chronik upgrade finalize"
    )


def check_finalized(image: MetadataImage, level: int, feature: str, code: ErrorCode = ErrorCode.UNSUPPORTED_VERSION) -> None:
    """Raise KafkaError unless `is_finalized`. Call it on the node that has the request: an older leader of `__meta` does not check."""
    if not is_finalized(image, level):
        raise KafkaError(code, not_finalized_text(level, feature))
