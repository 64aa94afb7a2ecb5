"""Finds the dead letters whose keys have got a newer value, so that a resend under `latest` does not undo it. Raises ClientError."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from chronik._jobs.dead_letters import RESENT_FOR
from chronik._jobs.newest import REMEMBERED_RECORDS, NewestValues
from chronik._jobs.record_ids import ID_HEADER
from chronik._kafka.client.administration.offsets import retained
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.committed import ignore_damage


class Search(NamedTuple):
    """A search sorts out some dead jobs of one partition, by their offsets. The others have the newest value of their key."""

    replaced: set[int]
    unsure: set[int]
    """No newer value is left, but records after them are deleted."""


def search_newer(client: Client, tp: TopicPartition, keys: Mapping[int, bytes]) -> Search:
    """Read the partition until each of these jobs has a newer value, or to its end. `keys` has their keys by offset."""
    topic, number = tp
    reader = Reader(client, topic, [number], ignore_damage)  # a damaged record never runs, so it replaces nothing
    values = NewestValues()
    wanted = set(keys.values())
    replaced: set[int] = set()
    for found in reader.read({number: max(min(keys) - REMEMBERED_RECORDS, 0)}, follow=False):
        for _, record in found:
            if record.key is not None and record.key in wanted:
                headers = dict(record.headers)
                if RESENT_FOR not in headers:
                    values.add(record.offset, record.key, headers.get(ID_HEADER))
        replaced |= {offset for offset in keys.keys() - replaced if values.has_newer(keys[offset], offset)}
        wanted = {keys[offset] for offset in keys.keys() - replaced}
        if not wanted:
            break
    intact_offset = retained(client, [tp])[tp].intact_offset
    return Search(replaced, {offset for offset in keys.keys() - replaced if offset + 1 < intact_offset})
