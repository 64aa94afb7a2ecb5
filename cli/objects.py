"""Reads tiered objects for `debug wal-dump`: downloaded files, folders of a directory bucket, or URLs (docs/formats/remote.md)."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from broker.remote.bucket import BucketError, open_bucket
from broker.remote.spans import Span, check_bytes
from broker.tiering.objects import index_of, parse_name, unpack_block
from cli.config import load, node_config
from cli.exits import Exit, StartError
from cli.records import Row, records_of

_URL = re.compile(r"(s3|gs|az):/+([^/]+)/?(.*)")


def find_objects(path: Path) -> Iterator[tuple[str, bytes]] | None:
    """Return the names and contents of the objects that `path` means, or None if it means the log. A `Path` has lost a slash of the URL."""
    if url := _URL.fullmatch(str(path)):
        return _download(f"{url[1]}://{url[2]}", url[3])
    path = Path(re.sub("^file:", "", str(path)))
    if (path / "wal").is_dir():
        return None
    files = sorted(one for one in (path.rglob("*-*-*-*") if path.is_dir() else [path]) if parse_name(f"/{one.name}") and one.is_file())
    return ((str(one), one.read_bytes()) for one in files) if files else None


def _download(url: str, name: str) -> Iterator[tuple[str, bytes]]:
    file = os.environ.get("CHRONIK_CONFIG")
    try:
        bucket = open_bucket(replace(node_config(load({}, os.environ, Path(file) if file else None)).remote, url=url))
        names = [name] if parse_name(name) else [one.name for one in bucket.list(name) if parse_name(one.name)]
        if not names:
            raise StartError(Exit.USAGE, f"there is no tiered object below {url}/{name}")
        for one in names:
            yield f"{url}/{one}", bucket.get(one)
    except BucketError as error:
        raise StartError(Exit.USAGE, f"{error}; check the URL and the variables CHRONIK_REMOTE_*") from None


def object_rows(name: str, data: bytes, first_offset: int, last_offset: int, records: bool) -> Iterator[tuple[Row, list[Row]]]:
    """Yield a row for each block or pointer that reaches into these offsets, with its records if they are wanted."""
    _, first, end = parse_name(f"/{name}") or (0, 0, 0)
    if end <= first_offset or first > last_offset:
        return
    try:
        spans = index_of(data)
    except BucketError as error:
        yield {"object": name, "type": "index", "base_offset": first, "record_count": end - first, "checksum": str(error)}, []
        return
    for span in spans:
        if span.end_offset > first_offset and span.first_offset <= last_offset:
            row = {"object": name, "type": "pointer" if span.level else "block", "base_offset": span.first_offset}
            row |= {"record_count": span.end_offset - span.first_offset, "size": span.size_bytes, "max_timestamp": span.max_timestamp}
            yield ({**row, "to": f"{span.url}/{span.name}", "checksum": "ok"}, []) if span.level else _block(row, span, data, records)


def _block(row: Row, span: Span, data: bytes, records: bool) -> tuple[Row, list[Row]]:
    row["position"] = span.position
    try:
        block = unpack_block(span, check_bytes(span, data[span.position : span.position + span.length]))
    except BucketError:
        return {**row, "checksum": "wrong checksum of the block"}, []
    aborted = [{"producer_id": one[0], "first_offset": one[1], "marker_offset": one[2]} for one in block.aborted.ranges(span.end_offset)]
    return {**row, "aborted": aborted or None, "checksum": "ok"}, records_of(block.entry.chunks[0]) if records else []
