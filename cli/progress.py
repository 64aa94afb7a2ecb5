"""Progress of long commands, on standard error: a bar on a terminal, otherwise a JSON line every second. A short command prints no line."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from time import monotonic

LINE_EVERY_S = 1.0


class ProgressLines:
    """Prints `{"progress": {…}}`, at most every LINE_EVERY_S."""

    def __init__(self) -> None:
        self._printed_s = monotonic()

    def maybe_print(self, progress: Mapping[str, object]) -> None:
        if monotonic() - self._printed_s >= LINE_EVERY_S:
            self._printed_s = monotonic()
            print(json.dumps({"progress": progress}), file=sys.stderr, flush=True)


@contextmanager
def progress_bar(what: str, unit: str) -> Iterator[Callable[[int, int], None]]:
    """Yields a function of (done, total)."""
    if not sys.stderr.isatty():
        lines = ProgressLines()
        yield lambda done, total: lines.maybe_print({"what": what, "done": done, "total": total, "unit": unit})
        return
    from rich.console import Console
    from rich.progress import Progress

    with Progress(console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task(what, total=None)
        yield lambda done, total: bar.update(task, completed=done, total=total)
