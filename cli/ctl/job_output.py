"""The output of `chronik jobs`. A job has one line in a table, also in a pipe, whatever its key or exception contains."""

from __future__ import annotations

import shlex
import time
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from chronik._base.terminal import ONE_LINE
from chronik._formats.json_jobs import job_to_json
from chronik._jobs.client.listing import STATES, JobRow, JobRows, name_of
from chronik._jobs.client.paging import SEARCH_JOBS_MAX
from chronik._jobs.queries import is_named
from chronik._jobs.reports import JobFacts, JobFailure, JobSummary
from chronik._jobs.settings import ALL_TOPICS
from cli.ctl.exits import Exit
from cli.ctl.output import Answer, counted, table
from cli.ctl.times import duration, show_time

if TYPE_CHECKING:
    from cli.ctl.registry import Registry

WIDTHS = {"job": 300, "state": 10, "key": 40, "value": 70, "attempt": 12, "when": 60, "worker": 60, "exception": 100}
"""The columns of a list, with their most characters."""
NOT_KEPT = "The FAILED tasks have no dead letter, and cannot be resent. Those that fail now are kept, and count as DEAD."
COUNTS_RESTART = "An exception is forgotten after a day without it."


def unless_hidden(answer: Answer, hidden: list[str]) -> Answer:
    """An incomplete answer does not exit with 0."""
    data = answer.data | {"hidden": hidden}
    if not hidden:
        return answer._replace(data=data)
    return Answer(data, [*answer.text, f"left out, because you may not read them: {', '.join(hidden)}"], Exit.DENIED)


def pause_line(topics: list[str]) -> str:
    return "Paused: " + ("all topics" if ALL_TOPICS in topics else ", ".join(topics) or "nothing")


def summary(found: JobSummary, paused_topics: list[str] | None) -> Answer:
    counts = [f"{jobs} {state}" for state, jobs in found.states.items() if jobs or (jobs == 0 and state != "dying")]
    if found.failed:
        counts.append(f"{found.failed} failed")
    text = [f"Group {found.group}: {', '.join(counts)}", f"Topics: {', '.join(found.topics) or 'none that you may see'}"]
    if paused_topics:
        text.append(pause_line(paused_topics))
    if found.failures:
        rows = [_failure_row(one) for one in found.failures]
        columns: dict[str, str] = {name: name.upper() for name in (*STATES, "failed") if any(name in row for row in rows)}
        if found.failed:
            columns["last"] = "LAST FAILED"
        text += ["", *table(rows, columns | {"example": "EXCEPTION, WITH ONE OF ITS MESSAGES"}), ""]
    if found.rarer_failures:
        text.append(f"Left out: {counted(found.rarer_failures, 'rarer kind')}. --exception with only a type selects all its reasons and tasks.")
    listed = next((one for one in found.failures if one.states), None)
    if listed is not None:
        text.append(f"To list them: {_command(found.group, '--exception', listed.exception)}")
    failed = next((one for one in found.failures if one.failed), None)
    if failed is not None:
        text.append(f"For the traceback of the last failed task: {_command(found.group, '--failed', '--exception', failed.exception)}")
    if found.failed:
        text.append((found.advice or NOT_KEPT).translate(ONE_LINE))
    return unless_hidden(Answer(asdict(found) | {"paused_topics": paused_topics}, text), found.hidden)


def _failure_row(failure: JobFailure) -> dict[str, Any]:
    row: dict[str, Any] = dict(failure.states.items(), example=failure.example.translate(ONE_LINE))
    if failure.last_failed is not None:
        row |= {"failed": failure.failed, "last": _ago(failure.last_failed.time_ms)}
    return row


def _ago(time_ms: int) -> str:
    return f"{duration(max(1000 * time.time() - time_ms, 0))} ago"


def _command(*arguments: str) -> str:
    return f"chronik jobs {shlex.join(arguments)}".translate(ONE_LINE)


def failed_tasks(found: JobSummary, exception: str | None) -> Answer:
    """Show the last failed task of each exception, with its traceback."""
    failures = [one for one in found.failures if one.failed and (exception is None or is_named(exception, one.exception))]
    text = []
    for failure in failures:
        last = failure.last_failed
        assert last is not None
        text.append(f"{failure.failed} failed, the last at {name_of(last)}, {_ago(last.time_ms)}:")
        text += [*(line.translate(ONE_LINE) for line in last.reason.splitlines()), ""]
    if not failures:
        text.append(f"No failed tasks are counted. {COUNTS_RESTART} --dead lists those that are kept as dead letters.")
    elif found.advice:
        text.append(found.advice.translate(ONE_LINE))
    return unless_hidden(Answer({"group": found.group, "failures": list(map(asdict, failures))}, text), found.hidden)


def listing(group: str, page: JobRows, hidden: list[str], registry: Registry | None, whole: bool) -> Answer:
    """`registry`: it decodes keys and values. `whole`: details in place of a table."""
    rows = page.rows if registry is None else _decoded(page.rows, registry)
    jobs = [job_to_json(*row) for row in rows]
    texts = [_texts(row, job["task"]) for row, job in zip(rows, jobs, strict=True)]
    if not rows and page.stopped_early:
        text = ["no jobs match so far"]
    elif not rows:
        text = ["no jobs match; finished jobs are not listed. --key and --exception must match as a whole, and --search finds a part"]
    elif whole:
        text = _details(rows[0].facts, texts[0])
    else:
        cells = [{name: _cut(own[name], width) for name, width in WIDTHS.items()} for own in texts]
        text = table(cells, {name: name.upper() for name in WIDTHS if any(own[name] for own in cells)})
    if page.stopped_early:
        text.append(f"The search has stopped after {SEARCH_JOBS_MAX:,} jobs. To go on, add: --start {page.following}")
    elif page.following is not None:
        text.append(f"These are the first {len(rows)}; --limit shows more.")
    progress = {"more": page.following is not None, "next": page.following, "stopped_early": page.stopped_early}
    return unless_hidden(Answer({"group": group, "jobs": jobs, **progress}, text, Exit.FAILED if page.stopped_early else Exit.OK), hidden)


def _decoded(rows: list[JobRow], registry: Registry) -> list[JobRow]:
    from cli.ctl.schema_records import Decoder

    decoder = Decoder(registry)
    return [JobRow(facts, decoder.as_text(facts.partition, record)) for facts, record in rows]


def _texts(row: JobRow, task: dict[str, Any] | None) -> dict[str, str]:
    facts, record = row
    value = f"{task['name']}{task['args']} {task['kwargs']}".removesuffix(" {}") if task else _text(record.value)
    return {
        "job": name_of(facts),
        "state": "fetched" if facts.has_begun is False else facts.state,
        "key": _text(record.key),
        "value": value,
        "attempt": f"{facts.attempt} of {facts.attempts_max}" if facts.attempts_max else str(facts.attempt or ""),
        "when": _when(facts),
        "worker": facts.worker or "",
        "exception": facts.exception or "",
    }


def _details(facts: JobFacts, texts: dict[str, str]) -> list[str]:
    time_ms = facts.since_ms or facts.due_ms
    more = {"time": show_time(time_ms) if time_ms else "", "letter": name_of(facts.letter) if facts.letter else ""}
    lines = [f"{name.capitalize() + ':':<11}{text.translate(ONE_LINE)}" for name, text in (texts | more).items() if text]
    if facts.traceback:
        lines += ["", *(line.translate(ONE_LINE) for line in facts.traceback.splitlines())]
    return lines


def _when(facts: JobFacts) -> str:
    now_ms = 1000 * time.time()
    if facts.blocked_by is not None:
        return f"after {facts.topic}:{facts.partition}:{facts.blocked_by}"
    if facts.since_ms:
        return f"for {duration(max(now_ms - facts.since_ms, 0))}"
    if facts.due_ms and facts.due_ms > now_ms:
        return f"in {duration(facts.due_ms - now_ms)}"
    return "" if facts.state == "dying" else "due"


def _text(data: bytes | None) -> str:
    return (data or b"").decode(errors="backslashreplace")


def _cut(text: str, width: int) -> str:
    shown = text[: width + 1].translate(ONE_LINE)
    return shown if len(shown) <= width else f"{shown[: width - 3]}..."
