"""`chronik jobs`, and `group pause` and `resume`. They speak only the Kafka protocol, so CHRONIK_URL is all that they need."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Annotated, cast

import typer

from cli.ctl import complete
from cli.ctl.command import RECORDS, Answer, CommandError, Exit, Session, command, usage
from cli.ctl.exits import reading
from cli.ctl.output import counted

if TYPE_CHECKING:
    from chronik._jobs.client.listing import JobListing
    from chronik._jobs.client.plans import Plan
    from chronik._jobs.client.unfinished import Selection
    from chronik._jobs.reports import Action
    from chronik._kafka.client.connection.client import Client

Group = Annotated[str, typer.Argument(help="Id of the share group.", show_default=False, autocompletion=complete.groups)]
Topic = Annotated[list[str] | None, typer.Option("--topic", help="Only this topic.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Count the jobs, and change nothing.")]
Force = Annotated[bool, typer.Option("--force", help="Under latest, also resend letters after which a newer value may have been deleted.")]

ROWS = 50
ACTIONS = {"run-now": "run {} now", "cancel": "cancel {}", "resend": "resend {}", "discard": "discard {}"}


def add_to(app: typer.Typer, group_app: typer.Typer) -> None:
    command(app, "jobs", RECORDS)(jobs)
    command(group_app, "pause")(pause)
    command(group_app, "resume")(resume)


def jobs(
    session: Session,
    group: Group,
    words: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ACTION] [JOB]...", help="run-now, cancel, resend or discard; jobs, as in orders:0:17.", show_default=False),
    ] = None,
    running: Annotated[bool, typer.Option("--running", help="Jobs that a worker holds. A task that Celery has not begun shows as fetched.")] = False,
    retrying: Annotated[bool, typer.Option("--retrying", help="Jobs that have failed, and get another attempt.")] = False,
    delayed: Annotated[bool, typer.Option("--delayed", help="Jobs that were sent for later.")] = False,
    waiting: Annotated[bool, typer.Option("--waiting", help="Jobs that wait for a worker, or for their key.")] = False,
    dead: Annotated[bool, typer.Option("--dead", help="Jobs that are given up, and neither resent nor discarded.")] = False,
    failed: Annotated[bool, typer.Option("--failed", help="The last traceback of each kind of failed task that has no dead letter.")] = False,
    key: Annotated[list[str] | None, typer.Option("--key", help="Only this key, or this id of a task.")] = None,
    search: Annotated[list[str] | None, typer.Option("--search", help="Only jobs with this text in their key, task or value.")] = None,
    topic: Topic = None,
    exception: Annotated[list[str] | None, typer.Option("--exception", help="Only jobs whose last exception has this type.")] = None,
    limit: Annotated[int | None, typer.Option("--limit", help="List at most so many.", min=1, show_default=str(ROWS))] = None,
    start: Annotated[str, typer.Option("--start", help="Go on where a list has ended, which prints this value.", show_default=False)] = "",
    decode: Annotated[bool, typer.Option("--decode", help="Print keys and values that name a schema of the registry as JSON.")] = False,
    dry_run: DryRun = False,
    force: Force = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> Answer:
    """Find and repair the jobs of a queue.

    With only a group, it counts jobs and failures. A state, --search, --key or --exception lists jobs, and JOB shows one with its traceback.
    An ACTION counts the jobs that match, asks, and changes just those.
    """
    from chronik._jobs.client.listing import STATES, JobListing
    from chronik._jobs.client.paging import SEARCH_JOBS_MAX, Budget
    from cli.ctl import job_output

    action, names = _action_and_jobs(words or [])
    job = names[0] if len(names) == 1 else None
    if action and (limit or start):
        raise usage("--limit and --start are for lists, and an action changes all jobs that match; name the jobs, or use --key")
    if force and action != "resend":
        raise usage("--force is only for resend")
    flags = {"running": running, "retrying": retrying, "delayed": delayed, "waiting": waiting, "dying": dead, "dead": dead}
    states = tuple(state for state in STATES if flags[state])
    selection = _selection(job, _single("--topic", topic), _single("--key", key), _single("--exception", exception), _single("--search", search))
    budget = Budget(jobs_max=SEARCH_JOBS_MAX) if search else Budget()
    if failed and (words or states or key or search or limit or start):
        raise usage("failed tasks are only counted, so --failed takes only --topic and --exception; --dead has those that are kept")
    with session.kafka() as client:
        board = JobListing(client, group, selection, states or STATES)
        if failed:
            return job_output.failed_tasks(board.summary(), selection.exception)
        if action:
            plan = _plan_among(board, action, names) if len(names) > 1 else _plan(board, action, job)
            return _act(session, client, plan, board.hidden, dry_run, yes, force)
        if not (states or job or key or exception or search or limit or start):
            return job_output.summary(board.summary(), _known_pauses(client, group))
        with reading("--start"):
            page = board.page(limit or ROWS, start, budget)
    if job and not page.rows and not board.hidden and not page.stopped_early:
        raise CommandError(Exit.NOT_FOUND, f"group {group} has no such job at {job}; it may be finished or cancelled")
    return job_output.listing(group, page, board.hidden, session.registry() if decode else None, whole=job is not None)


def _single(flag: str, values: list[str] | None) -> str | None:
    """The value of a flag that cannot be repeated. The parser alone would drop all but the last."""
    if values and len(values) > 1:
        raise usage(f"{flag} takes one value; run the command once for each")
    return values[0] if values else None


def _action_and_jobs(words: list[str]) -> tuple[Action | None, list[str]]:
    places = [word for word in words if ":" in word]
    actions = [word for word in words if word not in places]
    for word in actions:
        if word not in ACTIONS:
            raise usage(f"'{word}' is neither an action ({', '.join(ACTIONS)}) nor a job, as in orders:0:17; the group comes first")
    if len(actions) > 1:
        raise usage("name at most one action")
    if len(places) > 1 and not actions:
        raise usage("only an action takes several jobs; show one at a time")
    return cast("Action | None", next(iter(actions), None)), places


def _selection(job: str | None, topic: str | None, key: str | None, exception: str | None, text: str | None) -> Selection:
    from chronik._formats.json_jobs import containing
    from chronik._jobs.client.listing import read_place
    from chronik._jobs.client.unfinished import Selection

    if "" in (topic, exception, text):
        raise usage("--topic, --exception and --search must not be empty; leave them out to choose all")
    key_bytes = None if key is None else os.fsencode(key)
    search = None if text is None else containing(text)
    if job is None:
        return Selection(topic=topic, key=key_bytes, exception=exception, search=search)
    with reading("JOB"):
        place = read_place(job)
    if topic not in (None, place.topic):
        raise usage(f"the job {job} is not in the topic {topic}; leave out --topic")
    return Selection(**place._asdict(), key=key_bytes, exception=exception, search=search)


def _plan(board: JobListing, action: Action, job: str | None) -> Plan:
    with reading("ACTION"):
        plan = board.plan(action)
    if job and not plan.size and not board.hidden:
        rows = board.page(1).rows
        state = rows[0].facts.state if rows else "finished or unknown, or does not match the flags"
        raise CommandError(Exit.NOT_FOUND, f"cannot {ACTIONS[action].format(job)}: it is {state}")
    return plan


def _plan_among(board: JobListing, action: Action, names: list[str]) -> Plan:
    from chronik._jobs.client.listing import name_of, read_place

    with reading("JOB"):
        plan, others = board.plan_among(action, map(read_place, names))
    if others and not board.hidden:
        intent = ACTIONS[action].format(", ".join(map(name_of, others)))
        raise CommandError(Exit.NOT_FOUND, f"cannot {intent}: finished, in another state, or not matching the flags; no job was changed")
    return plan


def _act(session: Session, client: Client, plan: Plan, hidden: list[str], dry_run: bool, yes: bool, force: bool) -> Answer:
    from dataclasses import asdict

    from chronik._jobs.client.plans import ACTS_ON
    from cli.ctl.job_output import unless_hidden

    intent = ACTIONS[plan.action].format(f"{counted(plan.size, 'job')} of group {plan.group}")
    data = {"group": plan.group, "action": plan.action, "dry_run": dry_run, "counted": plan.size, "changed": 0}
    if dry_run:
        return unless_hidden(Answer(data, [f"dry run: would {intent}"]), hidden)
    if plan.size:
        if not yes and not sys.stdin.isatty():
            raise usage(f"this would {intent}; repeat it with --yes")
        session.confirm(f"{intent[0].upper()}{intent[1:]}?", yes)
    outcome = plan.apply(client, force)
    no_match = f"no job matches; nothing was changed. {plan.action} is for jobs that are {' or '.join(ACTS_ON[plan.action])}"
    text = [outcome.message, *outcome.remarks] if plan.size else [no_match]
    should_run = outcome.changed and plan.action in ("run-now", "resend")
    if should_run and _known_pauses(client, plan.group):
        text.append("the group has a pause; jobs of its paused topics run only after `chronik group resume`")
    return unless_hidden(Answer(data | asdict(outcome), text, Exit.FAILED if outcome.missing else Exit.OK), hidden)


def _known_pauses(client: Client, group: str) -> list[str] | None:
    """None for a user who may not describe the group's settings."""
    from chronik._jobs.client.pausing import paused_topics
    from chronik._kafka.client.errors import DENIED, ignoring

    with ignoring(*DENIED):
        return paused_topics(client, group)
    return None


def pause(session: Session, group: Group, topic: Topic = None, dry_run: DryRun = False) -> Answer:
    """Give the workers of a share group no further jobs.

    They finish the jobs that they hold. Producers can still send.
    """
    return _set_paused(session, group, _single("--topic", topic), dry_run, paused=True)


def resume(session: Session, group: Group, topic: Topic = None, dry_run: DryRun = False) -> Answer:
    """End the pause of a share group.

    With --topic, its other topics stay as they are.
    """
    return _set_paused(session, group, _single("--topic", topic), dry_run, paused=False)


def _set_paused(session: Session, group: str, topic: str | None, dry_run: bool, paused: bool) -> Answer:
    from dataclasses import asdict

    from chronik._jobs.client.pausing import set_paused
    from cli.ctl.job_output import pause_line

    with session.kafka() as client:
        done = set_paused(client, group, topic, paused, dry_run)
    verb = "pause" if paused else "resume"
    subject = f"topic {topic} of group {group}" if topic else f"group {group}"
    deed = f"dry run: would {verb}" if dry_run else f"{verb}d"
    text = [f"{deed} {subject}, with {counted(done.jobs, 'unfinished job')}", pause_line(done.paused_topics)]
    return Answer(asdict(done) | {"dry_run": dry_run}, text)
