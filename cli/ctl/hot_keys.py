"""Names the keys that most jobs of a share group wait for. The admin API gives only an offset; the key is read with the user's own rights."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from cli.ctl.output import counted

if TYPE_CHECKING:
    from chronik._kafka.client.connection.client import Client

PARTITIONS_MAX = 5
KEY_CHARACTERS_MAX = 100


def hottest(partitions: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """The partitions with the longest lines. Nodes before 0.5.0 report none."""
    waiting = [one for one in partitions if (one["jobs"] or {}).get("hot_key_records")]
    return sorted(waiting, key=lambda one: one["jobs"]["hot_key_records"], reverse=True)[:PARTITIONS_MAX]


def read_hot_key(client: Client, partition: dict[str, Any]) -> str | None:
    """The key as text. None if the user may not read the topic, or the record is gone."""
    from chronik._kafka.client.consuming.fetch import FetchOptions
    from chronik._kafka.client.consuming.fetcher import Fetcher
    from chronik._kafka.client.errors import ClientError
    from chronik._kafka.records.reader import RecordError, read_batches

    offset = partition["jobs"]["hot_key_offset"]
    try:
        with Fetcher(client, FetchOptions(wait_ms=0, partition_bytes=1, isolation=0)) as fetcher:
            responses = fetcher.fetch({(partition["topic"], partition["partition"]): offset})
        records = (record for _, found in responses for record in read_batches(found.records or b""))
        key = next((record.key for record in records if record.offset == offset), None)
    except ClientError, OSError, RecordError:
        return None
    return None if key is None else key.decode(errors="backslashreplace")


def hot_key_line(partition: dict[str, Any]) -> str:
    jobs, key = partition["jobs"], partition["hot_key"]
    name = "one key"
    if key is not None:
        name = f"the key {json.dumps(key[:KEY_CHARACTERS_MAX], ensure_ascii=False)}{'...' if len(key) > KEY_CHARACTERS_MAX else ''}"
    place = f"{partition['topic']}-{partition['partition']}"
    return f"{counted(jobs['hot_key_records'], 'job')} waiting in {place} for {name}, from offset {jobs['hot_key_offset']} on"
