"""Files with moves of partitions: the JSON of a dry run, or that of Kafka's `kafka-reassign-partitions`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from chronik._values.path import read_path
from chronik._values.text import read_text_file
from cli.ctl.exits import reading

MOVES_MAX = 5_000
"""In one request, which may have a megabyte."""
FILE_BYTES_MAX = 64 << 20
_ADVICE = "make one with --dry-run --format json, or give the JSON of kafka-reassign-partitions"


def read_plan(file: Path) -> list[dict[str, Any]]:
    """The moves for the admin API, which checks their values. Raises CommandError."""
    with reading("--execute"):
        text = read_text_file(read_path(str(file)), FILE_BYTES_MAX)
        try:
            found = json.loads(text)
        except (ValueError, RecursionError) as error:
            raise ValueError(f"{file} is not a plan, because it is not JSON ({error}); {_ADVICE}") from None
        moves = found.get("partitions") if isinstance(found, dict) else found
        if not isinstance(moves, list):
            raise ValueError(f'{file} is not a plan, because it has no list of "partitions"; {_ADVICE}')
        if len(moves) > MOVES_MAX:
            raise ValueError(f"{file} has {len(moves)} moves, and at most {MOVES_MAX} can be carried out as planned; divide it into several files")
        for number, move in enumerate(moves, 1):
            if not isinstance(move, dict) or not move.keys() >= {"topic", "partition", "replicas"}:
                raise ValueError(f'move {number} of {file} needs "topic", "partition" and "replicas"')
            folders = move.pop("log_dirs", None) or []
            if not isinstance(folders, list) or any(folder != "any" for folder in folders):
                raise ValueError(f'move {number} of {file} chooses "log_dirs", but a node has only one; remove them')
        return moves
