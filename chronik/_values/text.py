"""Text as editors and shells save it: byte order marks, UTF-16, CRLF, and quotes that nobody removed."""

from __future__ import annotations

import codecs
import re
from pathlib import Path

FILE_BYTES_MAX = 1024 * 1024

_MARKS = (  # that of UTF-32 begins with that of UTF-16
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8-sig"),
)
_BLANKS = " \t\r\n\v\f\u00a0\u200b\u202f\ufeff"
_QUOTES = ('""', "''", "\u201c\u201d", "\u2018\u2019")
_LINE_END = re.compile(r"\r\r\n|\r\n?")
_SHOWN_CHARS_MAX = 200


def marked_encoding(start: bytes) -> str | None:
    """The codec that a byte order mark in the first four bytes names. It removes the mark."""
    return next((encoding for mark, encoding in _MARKS if start.startswith(mark)), None)


def decode_text(data: bytes, latin1: bool = False) -> str:
    """The text of a file in UTF-8, UTF-16 or UTF-32, without its mark, and with LF as line end. Errors show none of the content.

    With `latin1`, a file without a mark that is not UTF-8 is ISO 8859-1.
    """
    encoding = marked_encoding(data) or {0: "utf-16-be", 1: "utf-16-le"}.get(data[:2].find(0), "utf-8")
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        if latin1 and encoding == "utf-8":
            return decode_text(data.decode("latin-1").encode())
        line = data[: error.start].decode(encoding, "replace").count("\n") + 1
        raise ValueError(f"is not Unicode text (line {line}); save it as UTF-8") from None
    if "\0" in text:
        raise ValueError("is not text, because it has zero bytes; save it as UTF-8")
    return _LINE_END.sub("\n", text)


def read_text_file(path: Path, bytes_max: int = FILE_BYTES_MAX, latin1: bool = False) -> str:
    """`decode_text` of a file or pipe. Also raises ValueError, with the path, if it cannot be read."""
    try:
        with path.open("rb") as file:
            data = file.read(bytes_max + 1)
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from error
    if len(data) > bytes_max:
        raise ValueError(f"{path} is too large; such a file has at most {bytes_max} bytes")
    try:
        return decode_text(data, latin1)
    except ValueError as error:
        raise ValueError(f"{path} {error}") from None


def bare(text: str) -> str:
    """A typed value without the blanks and the pair of quotes around it. `docker run --env-file` passes both on."""
    text = text.strip(_BLANKS)
    return text[1:-1].strip(_BLANKS) if len(text) > 1 and text[0] + text[-1] in _QUOTES else text


def quoted(text: str) -> str:
    """A typed value for a message: in quotes, shortened, with control characters escaped."""
    return repr(text if len(text) <= _SHOWN_CHARS_MAX else text[:_SHOWN_CHARS_MAX] + "...")
