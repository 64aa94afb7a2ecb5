"""Jobs as JSON, for the command and the admin API."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from chronik._formats.json_records import to_json
from chronik._formats.tasks import task_of
from chronik._jobs.reports import JobFacts
from chronik._kafka.records.reader import Record

TASK_CHARACTERS_MAX = 10_000


def job_to_json(facts: JobFacts, record: Record) -> dict[str, Any]:
    """The record of a dead job may be its letter, which has another offset."""
    content = to_json(facts.partition, record._replace(offset=facts.offset))
    return {**asdict(facts), **content, "task": task_of(record, TASK_CHARACTERS_MAX)}
