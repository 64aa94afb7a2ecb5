"""Whether a topic is known to have everything that was ever committed under its name (docs/adr/0157). Pure."""

from __future__ import annotations

from broker.metadata.image import MetadataImage
from broker.metadata.records import OTHER_NAMES

ELECTIONS_MAX = 1 << 16
"""A higher term does not come from elections, but from the jump after an outage, a restore or a forced recovery.

That also shows the outages before the upgrade to 0.9.0 was finalized, which `__meta` has not noted.
"""


def is_complete(image: MetadataImage, meta_term: int, name: str, topic_id: bytes) -> bool:
    """False after any outage of all nodes, because their disks may have gone back, and if another topic has had the name.

    The caller may know of the topic before `image` does.
    """
    if image.outage.number or meta_term >= ELECTIONS_MAX:
        return False
    topic = image.topics.get(name)
    if topic is None:
        return image.retired_epochs.keys().isdisjoint((name, OTHER_NAMES))
    return topic.topic_id == topic_id and topic.first_epoch == 0
