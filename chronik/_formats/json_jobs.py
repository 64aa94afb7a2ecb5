"""Shows jobs as JSON and searches their content, for the command, the admin API and the console."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from chronik._formats.escapes import has_word
from chronik._formats.json_records import to_json
from chronik._formats.tasks import searched_parts, task_of
from chronik._jobs.reports import JobFacts
from chronik._kafka.records.reader import Record

TASK_CHARACTERS_MAX = 10_000


def containing(text: str) -> Callable[[Record], bool]:
    """Return a `Selection.search` for jobs that have the text in their key, task or value, in upper or lower case."""
    word = text.lower()
    return lambda record: any(has_word(part, word) for part in searched_parts(record))


def job_to_json(facts: JobFacts, record: Record) -> dict[str, Any]:
    """The record of a dead job may be its letter, which has another offset."""
    content = to_json(facts.partition, record._replace(offset=facts.offset))
    return {**asdict(facts), **content, "task": task_of(record, TASK_CHARACTERS_MAX)}
