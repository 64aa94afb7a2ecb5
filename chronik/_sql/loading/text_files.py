"""Opens a file as text, in the encoding that its first bytes or the user name."""

from __future__ import annotations

import codecs
import gzip
import io
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pyarrow as pa

from chronik._sql.errors import SqlError

_MARKS = {codecs.BOM_UTF32_LE: "utf-32", codecs.BOM_UTF32_BE: "utf-32", codecs.BOM_UTF8: "utf-8-sig"}
_MARKS |= {codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}
_WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")


@contextmanager
def open_text(path: str, encoding: str | None, advice: str) -> Iterator[io.TextIOWrapper]:
    """Line ends stay as they are. `advice`: for a file in another encoding. Raises SqlError, also while the file is read."""
    with _open_bytes(path) as file:
        start = file.read(4)
    if start in _WORKBOOKS:
        raise SqlError("failed", f"{path} is a workbook or an archive; save it as CSV UTF-8")
    marked = next((name for mark, name in _MARKS.items() if start.startswith(mark)), None)
    if marked is None and encoding is None and b"\0" in start:
        raise SqlError("failed", f"{path} seems to be UTF-16 without a byte order mark, or no text; {advice}")
    chosen = marked or encoding or "utf-8"
    try:
        with io.TextIOWrapper(_open_bytes(path), chosen, newline="") as text:
            yield text
    except UnicodeError:
        raise SqlError("failed", f"{path}, line {_undecodable_line(path, chosen)}: it is not {chosen.upper()} text; {advice}") from None
    except EOFError:
        raise SqlError("failed", f"{path} is cut off") from None


def _open_bytes(path: str) -> Any:
    if path.lower().endswith(".zst"):
        return pa.input_stream(path, "zstd")
    return gzip.open(path) if path.lower().endswith(".gz") else open(path, "rb")


def _undecodable_line(path: str, encoding: str) -> int:
    with io.TextIOWrapper(_open_bytes(path), encoding, errors="replace") as text:
        return next((number for number, line in enumerate(text, 1) if "\ufffd" in line), 1)
