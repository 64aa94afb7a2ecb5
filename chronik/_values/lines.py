"""Lines of records from a file or a pipe of any length. They are bytes, and need not be text."""

from __future__ import annotations

import codecs
from collections.abc import Iterator
from itertools import chain
from typing import BinaryIO

from chronik._values.text import marked_encoding

CHUNK_BYTES = 1 << 20


def read_lines(file: BinaryIO, raw: bool = False) -> Iterator[list[bytes]]:
    """Lines without their ends, as soon as they arrive: from a terminal one by one, from a file many at a time.

    A line ends with LF or CRLF. A byte order mark is removed, and UTF-16 or UTF-32 after one becomes UTF-8. With `raw`, only LF is removed.
    """
    read = getattr(file, "read1", file.read)
    chunks: Iterator[bytes] = iter(lambda: read(CHUNK_BYTES), b"")
    end = b"" if raw else b"\r"
    unfinished: list[bytes] = []
    for data in chunks if raw else _unmarked(chunks):
        *lines, rest = data.split(b"\n")
        if lines:
            lines[0] = b"".join([*unfinished, lines[0]])
            unfinished.clear()
            yield [line.rstrip(end) for line in lines]
        unfinished.append(rest)
    if any(unfinished):
        yield [b"".join(unfinished).rstrip(end)]


def _unmarked(chunks: Iterator[bytes]) -> Iterator[bytes]:
    start = b""
    for data in chunks:
        start += data
        if len(start) >= 4 or b"\n" in start:
            break
    encoding = marked_encoding(start)
    if encoding is None or encoding == "utf-8-sig":
        yield start.removeprefix(codecs.BOM_UTF8)
        yield from chunks
        return
    try:
        yield from (text.encode() for text in codecs.iterdecode(chain([start], chunks), encoding))
    except UnicodeError:
        raise ValueError(f"begins with the mark of {encoding.upper()}, but is not such text; save it as UTF-8") from None
