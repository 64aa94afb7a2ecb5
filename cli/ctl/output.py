"""Results of commands as text, JSON and YAML."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from chronik._base.terminal import ONE_LINE, shown
from chronik._values.count import counted as counted
from cli.ctl.exits import Exit

FORMATS = ("text", "json", "yaml")


class Answer(NamedTuple):
    """Result of a command. `data` consists of JSON types. Its fields are an interface: add some, but never rename or remove one."""

    data: Any
    text: Iterable[str]
    code: Exit = Exit.OK


def render(answer: Answer, output_format: str) -> str:
    """The whole output of a command, with a newline at its end if there is any."""
    if output_format == "json":
        return json.dumps(answer.data, indent=2, ensure_ascii=False) + "\n"
    lines = yaml_lines(answer.data) if output_format == "yaml" else answer.text
    return "".join(f"{line}\n" for line in lines)


def table(rows: Sequence[Mapping[str, Any]], columns: Mapping[str, str], indent: str = "") -> list[str]:
    """Aligned lines with a heading. `columns`: heading by field name. Numbers are aligned to the right."""
    cells = [[cell(row.get(name)) for name in columns] for row in rows]
    numeric = [any(isinstance(row.get(name), int | float) for row in rows) for name in columns]
    widths = [max(len(line[index]) for line in (list(columns.values()), *cells)) for index in range(len(columns))]

    def line(texts: Sequence[str]) -> str:
        return (
            indent
            + "  ".join(text.rjust(width) if right else text.ljust(width) for text, width, right in zip(texts, widths, numeric, strict=True)).rstrip()
        )

    return [line(list(columns.values())), *map(line, cells)]


def cell(value: Any) -> str:
    """A value in a line of text."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list | tuple):
        return ",".join(map(cell, value)) or "-"
    return "-" if value in (None, "") else shown(str(value), sys.stdout, ONE_LINE)


_PLAIN = re.compile(r"[A-Za-z_/][A-Za-z0-9_./@-]*( [A-Za-z0-9_./@-]+)*")
_WORDS = frozenset({"null", "true", "false", "yes", "no", "on", "off", "y", "n"})
_SPECIAL = re.compile("[\x7f-\x9f\u2028\u2029\ufeff\ud800-\udfff\ufffe\uffff]")


def _scalar(value: Any) -> str:
    if isinstance(value, str):
        if _PLAIN.fullmatch(value) and value.lower() not in _WORDS:
            return value
        return _SPECIAL.sub(lambda found: f"\\u{ord(found[0]):04x}", json.dumps(value, ensure_ascii=False))  # JSON strings are YAML, too
    from decimal import Decimal  # not needed for --help

    text = str(value).lower() if isinstance(value, Decimal) else json.dumps(value)
    return text.replace("e", ".0e") if isinstance(value, float | Decimal) and "." not in text else text  # YAML 1.1 reads 1e-9 as a string


def yaml_lines(value: Any, indent: str = "") -> Iterator[str]:
    """Lines of a value of JSON types."""
    if isinstance(value, Mapping) and value:
        for name, item in value.items():
            if isinstance(item, Mapping | list | tuple) and item:
                yield f"{indent}{_scalar(name)}:"
                yield from yaml_lines(item, indent + "  ")
            else:
                yield f"{indent}{_scalar(name)}: {_scalar(item)}"
    elif isinstance(value, list | tuple) and value:
        for item in value:
            first, *rest = yaml_lines(item, indent + "  ")
            yield f"{indent}- {first[len(indent) + 2 :]}"
            yield from rest
    else:
        yield indent + _scalar(value)
