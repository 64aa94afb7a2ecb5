"""`chronik debug wal-*`: prints the results of `wal.tools.inspect` as text or JSON, and sets the exit code. Read-only."""

from __future__ import annotations

import dataclasses
import json
import sys
from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from pathlib import Path
from time import sleep
from typing import TYPE_CHECKING, Any, NamedTuple

from chronik._base.terminal import ONE_LINE, shown
from chronik._values.size import size_text
from cli.exits import Exit, StartError
from cli.progress import progress_bar

if TYPE_CHECKING:
    from wal.tools.contents import FrameInfo

FOLLOW_S = 1.0


def plain(value: Any) -> Any:
    """Convert a result of `wal.tools.inspect` to JSON types."""
    if isinstance(value, Enum):
        return value.name.lower()
    if isinstance(value, Path):
        return str(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).hex()
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return {name: plain(item) for name, item in zip(value._fields, value, strict=True)}
    if isinstance(value, Mapping):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [plain(item) for item in value]
    return value


def _missing(path: Path) -> StartError:
    return StartError(Exit.USAGE, f"{path} does not exist; give a file or directory below the node's data directory, as in data/wal/__meta")


class DumpOptions(NamedTuple):
    """`first`, `last`: an index, or "offset:" and an offset; "" for no limit. `follow`: wait for new entries until Ctrl-C."""

    first: str = ""
    last: str = ""
    records: bool = False
    follow: bool = False


def dump(path: Path, output_format: str, options: DumpOptions = DumpOptions(), pause: Callable[[], None] = lambda: sleep(FOLLOW_S)) -> int:
    """Print the entries of the partitions that `path` means, one per line. Returns DAMAGE when a checksum is wrong."""
    from cli.objects import find_objects
    from wal.tools import inspect

    if (objects := find_objects(path)) is not None:
        return _dump_objects(objects, output_format, options)
    span, code = inspect.Span(*_span(options)), Exit.OK
    shown: inspect.Shown = {}
    try:
        while True:
            for info in inspect.dump(path.absolute(), None, span, shown):
                if info.checksum != "ok":
                    code = Exit.DAMAGE
                _print_entry(info, output_format, options.records)
            if not options.follow or code != Exit.OK:
                return code
            sys.stdout.flush()
            pause()
    except FileNotFoundError as error:
        raise _missing(path) from error
    except KeyboardInterrupt:
        return code


def _dump_objects(objects: Iterator[tuple[str, bytes]], output_format: str, options: DumpOptions) -> int:
    from cli.objects import object_rows

    (first, last, by_offset), code = _span(options), Exit.OK
    if options.follow or ((options.first or options.last) and not by_offset):
        raise StartError(Exit.USAGE, "tiered objects never change and have no indexes; leave out --follow, and use offsets as in --from offset:100")
    for name, data in objects:
        for row, content in object_rows(name, data, first, last, options.records):
            if row["checksum"] != "ok":
                code = Exit.DAMAGE
            _print_row(row, content if options.records else None, output_format)
    return code


def _span(options: DumpOptions) -> tuple[int, int, bool]:
    given = [text for text in (options.first, options.last) if text]
    by_offset = [text.startswith("offset:") for text in given]
    numbers = [text.removeprefix("offset:") for text in (options.first or "0", options.last or str(2**63 - 1))]
    if not all(number.isdecimal() for number in numbers) or len(set(by_offset)) > 1:
        raise StartError(Exit.USAGE, "--from and --to are two indexes, as in --from 100 --to 200, or two offsets, as in --from offset:100")
    if int(numbers[0]) > int(numbers[1]):
        raise StartError(Exit.USAGE, "--from is above --to, so nothing lies between them; swap them")
    return int(numbers[0]), int(numbers[1]), any(by_offset)


def _print_entry(info: FrameInfo, output_format: str, records: bool) -> None:
    names = [field.name for field in dataclasses.fields(info) if field.name != "payload"]
    row = {("type" if name == "kind" else name): getattr(info, name) for name in names}
    content = None
    if records:
        from cli.records import content_of

        content = content_of(info)
    if output_format != "json" and info.last_index == info.index:
        del row["last_index"]
    _print_row(row, content, output_format)


def _print_row(row: Mapping[str, Any], content: list[dict[str, Any]] | None, output_format: str) -> None:
    if output_format == "json":
        print(json.dumps(row if content is None else {**row, "records": content}, separators=(",", ":")))
        return
    print(_line(row))
    for record in content or ():
        print("    " + _line(record))


def _line(row: Mapping[str, Any]) -> str:
    return shown("  ".join(f"{name}={_cell(value)}" for name, value in row.items()), sys.stdout, ONE_LINE)


def _cell(value: Any) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "-" if value in (None, "") else str(value)


def verify(path: Path, output_format: str) -> int:
    """Verify all files below `path`. Returns DAMAGE when there is damage. A torn tail after a crash is reported, but is no damage."""
    from wal.tools import inspect

    try:
        with progress_bar("verifying", "bytes") as progress:
            report = inspect.verify(path.absolute(), progress)
    except FileNotFoundError as error:
        raise _missing(path) from error
    damaged = any(not problem.torn_tail for problem in report.problems)
    if output_format == "json":
        print(json.dumps({**plain(report), "ok": not damaged}, separators=(",", ":")))
    else:
        for problem in report.problems:
            kind = "torn tail, not acknowledged" if problem.torn_tail else "DAMAGE"
            print(shown(f"{problem.file}, position {problem.position}: {kind}: {problem.reason}", sys.stdout))
        print(f"{report.files} files, {report.frames} frames, {size_text(report.bytes)}: {'damaged' if damaged else 'no damage'}")
        if damaged:
            print("The node restores a damaged replica from its peers; do not delete files by hand.")
    return Exit.DAMAGE if damaged else Exit.OK


def stats(path: Path, output_format: str) -> int:
    """Print counts and sizes of the partitions that `path` means."""
    from wal.tools import inspect

    try:
        row = plain(inspect.stats(path.absolute()))
    except FileNotFoundError as error:
        raise _missing(path) from error
    if output_format == "json":
        print(json.dumps(row, separators=(",", ":")))
    else:
        for line in _tree(row, ""):
            print(shown(line, sys.stdout))
    return Exit.OK


def _tree(value: Any, indent: str) -> Iterator[str]:
    """Format nested values as indented lines."""
    items = value.items() if isinstance(value, dict) else ((str(number), item) for number, item in enumerate(value))
    for name, item in items:
        if isinstance(item, dict | list) and item:
            yield f"{indent}{name}:"
            yield from _tree(item, indent + "  ")
        else:
            shown = f"{item} ({size_text(item)})" if "bytes" in name and isinstance(item, int) and item >= 1024 else _cell(item)
            yield f"{indent}{name}: {shown}"
