"""Decides whether a topic is known to have everything that was ever committed under its name (docs/adr/0157). Pure."""

from __future__ import annotations

from broker.metadata.image import MetadataImage
from broker.metadata.records import OTHER_NAMES

ELECTIONS_MAX = 1 << 16
"""A higher term does not come from elections, but from the jump after an outage, a restore or a forced recovery.

That shows the outages of an upgraded cluster, which `__meta` has not always noted.
"""


def is_complete(image: MetadataImage, meta_term: int, name: str, topic_id: bytes) -> bool:
    """False after an outage of all nodes in which their disks may have gone back, and if another topic has had the name.

    The caller may know of the topic before `image` does.
    """
    has_unnoted_outage = not image.outage.never and meta_term >= ELECTIONS_MAX
    if image.outage.number or has_unnoted_outage:
        return False
    topic = image.topics.get(name)
    if topic is None:
        return image.retired_epochs.keys().isdisjoint((name, OTHER_NAMES))
    return topic.topic_id == topic_id and topic.first_epoch == 0
