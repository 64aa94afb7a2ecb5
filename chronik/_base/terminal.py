"""Makes control characters visible, so that names and records cannot command a terminal. Pipes and files get the text as it is."""

from __future__ import annotations

from typing import TextIO

_CONTROLS = (*range(0x20), *range(0x7F, 0xA0), *range(0x2028, 0x202F), *range(0x2066, 0x206A))
"""C0, DEL, C1, Unicode's line ends, and the characters that change the direction of text."""
_SURROGATES = range(0xD800, 0xE000)
"""They stand for bytes of file names and arguments that are not UTF-8."""
ONE_LINE = {code: f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}" for code in (*_CONTROLS, *_SURROGATES)} | {0x0A: "\\n", 0x0D: "\\r"}
"""A table for `str.translate`, like the next two."""
LINES = {code: text for code, text in ONE_LINE.items() if chr(code) not in "\n\t"}
JSON = {code: f"\\u{code:04x}" for code in LINES}
"""For finished JSON or YAML, whose meaning stays the same."""


def shown(text: str, stream: TextIO, escapes: dict[int, str] = LINES) -> str:
    """`text` as it may be written to `stream`."""
    return text if text.isprintable() or not stream.isatty() else text.translate(escapes)


def escapes_of(output_format: str) -> dict[int, str]:
    return LINES if output_format == "text" else JSON
