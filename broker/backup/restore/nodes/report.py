"""The texts of a restore: its progress, and the result, which stays in `restored.txt`."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Collection, Sequence
from pathlib import Path

from broker.backup.archive import Manifest, moment
from broker.backup.restore.nodes.messages import Wanted
from chronik._values.size import size_text
from raft.core.cluster_id import id_from_text, is_recovery_of, shown_id

REPORT_FILE = "restored.txt"
PROGRESS_S = 5.0
WAIT_S = 2.0
"""A shorter wait is not worth a line."""
REPEAT_S = 30.0


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def heading(wanted: Wanted, cluster_id: str, number: int) -> str:
    return f"{_first_line(wanted)}\nBackup {number} has become cluster {shown_id(cluster_id)}.\n"


def _first_line(wanted: Wanted) -> str:
    return f"Restored from {wanted.url}" + (f" at {wanted.at}" if wanted.at else "")


def other_origin(directory: Path, cluster_id: str, wanted: Wanted) -> str | None:
    """The first line of the directory's report if that is of another restore, "" if it is of this one. None: its cluster was not restored."""
    path = directory / REPORT_FILE
    text = path.read_text(encoding="utf-8-sig", errors="replace") if path.exists() else ""
    named = re.search(r"has become cluster ([0-9a-f]{32}|Chronik-[0-9A-Za-z_-]{14})", text)  # 0.3.0 names none
    own_id = bytes.fromhex(cluster_id)
    restored_id = id_from_text(named[1]) if named else own_id
    if not text or (restored_id != own_id and not is_recovery_of(own_id, restored_id)):
        return None
    first_line = text.partition("\n")[0]
    return "" if first_line.rstrip("/") == _first_line(wanted) else first_line


def describe(
    manifest: Manifest,
    prefixes: Collection[str],
    taken_over: bool,
    faults: Sequence[str],
    skipped: Sequence[str] = (),
    differences: Sequence[str] = (),
) -> str:
    saved = moment(manifest.time_ms)
    lines = [f"Saved at {saved}, with these faults:" if faults or skipped else f"Complete up to {saved}. No transaction is torn."]
    lines += [f"{reason}, so everything after that time is lost." for reason in skipped]
    if faults:
        lines += [*faults, "Transactions that wrote to these partitions may be torn. No aborted record appears."]
    lines += [f"Tiered records stay in {url}, so keep it. Only their indexes were read; run chronik remote verify." for url in sorted(prefixes)]
    if taken_over:
        lines.append("The old cluster can no longer change the bucket.")
    elif prefixes:
        lines.append("A cluster that still writes to that prefix deletes tiered records there when they expire.")
    return "\n".join([*lines, *differences]) + "\n"


def amount(done_bytes: int, total_bytes: int) -> str:
    return f"{size_text(done_bytes)} of {size_text(total_bytes)} ({100 * done_bytes // total_bytes if total_bytes else 100} %)"


class Notices:
    """Prints progress and the reasons for waiting, at a rate that a log can bear."""

    def __init__(self) -> None:
        self._progress_s = time.monotonic()
        self._due_s: dict[str, float] = {}

    def progress(self, text: str) -> None:
        if time.monotonic() - self._progress_s >= PROGRESS_S:
            self._progress_s = time.monotonic()
            say(text)

    def waiting(self, reasons: Collection[str]) -> None:
        """`reasons`: all that hold now. Each is printed when it has lasted WAIT_S."""
        now_s = time.monotonic()
        self._due_s = {reason: self._due_s.get(reason, now_s + WAIT_S) for reason in reasons}
        for reason, due_s in self._due_s.items():
            if now_s >= due_s:
                self._due_s[reason] = now_s + REPEAT_S
                say(f"The restore waits: {reason}")
