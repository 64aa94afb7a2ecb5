"""`chronik topic`: list, describe, create, alter, delete, and the deletion of old records."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from chronik._values.size import size_text
from cli.ctl import complete
from cli.ctl.command import ADMIN_CHANGE, BOTH, KAFKA, WATCH, Answer, Session, command, pairs, usage
from cli.ctl.config import change_settings, warn_of_unknown
from cli.ctl.consequences import Yes, confirm_consequences, confirm_losses
from cli.ctl.output import counted, table

app = typer.Typer(help="Manage topics.", rich_markup_mode=None, no_args_is_help=True)

Name = Annotated[str, typer.Argument(help="Name of the topic.", show_default=False, autocompletion=complete.topics)]
Names = Annotated[list[str], typer.Argument(help="Names of the topics.", show_default=False, autocompletion=complete.topics)]
ConfigFlag = Annotated[list[str] | None, typer.Option("--config", "-c", help="A setting, as in retention.ms=3600000; may be repeated.")]

SUMMARY = {
    "topic": "TOPIC",
    "partitions": "PARTITIONS",
    "replicas": "REPLICAS",
    "under_replicated": "UNDER-REPLICATED",
    "leaderless": "LEADERLESS",
}
PARTITIONS = {
    "partition": "PARTITION",
    "leader": "LEADER",
    "replicas": "REPLICAS",
    "isr": "ISR",
    "first_offset": "FIRST OFFSET",
    "end_offset": "END OFFSET",
}
DELETED = {"topic": "TOPIC", "partitions": "PARTITIONS", "deleted_seconds_ago": "DELETED S AGO", "seconds_left": "SECONDS LEFT", "topic_id": "ID"}
GROUPS = {"group": "GROUP", "state": "STATE", "lag": "LAG"}


@command(app, "list", (WATCH, *BOTH))
def list_topics(
    session: Session,
    internal: Annotated[bool, typer.Option("--internal", help="Include internal topics, such as __consumer_offsets.")] = False,
    deleted: Annotated[bool, typer.Option("--deleted", help="Show deleted topics that can be restored.")] = False,
) -> Answer:
    """List all topics."""
    if deleted:
        rows = session.admin().get("/admin/topics/deleted")
        return Answer(rows, table(rows, DELETED) if rows else ["no topic can be restored"])
    from chronik._kafka.client.administration import topics

    with session.kafka() as client:
        rows = topics.list_topics(client, internal)
    return Answer(rows, table(rows, SUMMARY) if rows else ["no topics"])


@command(app, "describe", (WATCH, *KAFKA))
def describe(session: Session, name: Name) -> Answer:
    """Show partitions, settings and groups.

    Groups are those with committed offsets of the topic, with their lag.
    """
    from chronik._kafka.client.administration import groups, topics

    with session.kafka() as client:
        topic = client.topic(name)
        data: dict[str, Any] = topics.summary(topic)
        rows = topics.partition_rows(client, topic)
        data["partitions"] = rows
        data["config"] = {row["name"]: row["value"] for row in topics.settings(client, "topic", name) if row["source"] == "topic"}
        data |= topics.held(client, name)
        data["groups"], silent = groups.of_topic(client, name, [row["partition"] for row in rows])
    config = ", ".join(f"{key}={value}" for key, value in data["config"].items())
    held = f"It keeps {size_text(data['held_bytes'])} beyond its retention, for {' and for '.join(data['held_for'])}."
    text = [
        f"Topic {name}: {counted(len(rows), 'partition')}, {counted(data['replicas'], 'replica')}",
        f"Changed settings: {config or 'none'}",
        *([held] if data["held_for"] else []),
        "",
        *table(rows, PARTITIONS),
    ]
    text += ["", *(table(data["groups"], GROUPS) if data["groups"] else ["No group has committed offsets of this topic."])]
    text += [f"Broker {node} does not respond; groups may be missing." for node in silent]
    return Answer(data, text)


@command(app, "create")
def create(
    session: Session,
    name: Annotated[str, typer.Argument(help="Name of the new topic.", show_default=False)],
    partitions: Annotated[int, typer.Option("--partitions", "-p", help="Number of partitions; -1 for the broker's default.", min=-1)] = -1,
    replicas: Annotated[int, typer.Option("--replicas", "-r", help="Copies of each partition; -1 for the broker's default.", min=-1)] = -1,
    config: ConfigFlag = None,
) -> Answer:
    """Create a topic. Returns when its partitions have leaders."""
    settings = pairs(config, "--config")
    from broker.metadata.planning.redundancy import SAFE_REPLICAS
    from chronik._kafka.client.administration import topics
    from cli.ctl import redundancy

    with session.kafka() as client:
        row = topics.create(client, name, partitions or -1, replicas or -1, settings)
        for warning in redundancy.warnings([name] if row["replicas"] < SAFE_REPLICAS else [], client.brokers):
            typer.echo(f"warning: {warning.text}; {warning.remedy}", err=True)
    return Answer(row, [f"created topic {name}: {counted(row['partitions'], 'partition')}, {counted(row['replicas'], 'replica')}"])


@command(app, "alter")
def alter(
    session: Session,
    name: Name,
    partitions: Annotated[int | None, typer.Option("--partitions", "-p", help="New number of partitions, larger than now.", min=1)] = None,
    config: ConfigFlag = None,
    unset: Annotated[list[str] | None, typer.Option("--unset", help="A setting to put back to its default; may be repeated.")] = None,
    yes: Yes = False,
) -> Answer:
    """Add partitions, or change settings."""
    settings = pairs(config, "--config")
    if partitions is None and not settings and not unset:
        raise usage("nothing to change; use --partitions, --config or --unset")
    from chronik._jobs.client.overtaking import overtaking_lines
    from chronik._kafka.client.administration import topics

    with session.kafka() as client:
        client.topic(name)
        if partitions is not None:
            confirm_consequences(session, overtaking_lines(client, name, partitions), f"Add partitions to {name}?", yes, always_asks=False)
        if unset:
            warn_of_unknown(client, "topic", name, unset)
        losses = change_settings(session, client, "topic", name, settings, unset or (), yes) if settings or unset else {}
        if partitions is not None:
            topics.add_partitions(client, name, partitions)
    changes = [f"{partitions} partitions"] if partitions is not None else []
    changes += [f"{key}={value}" for key, value in settings.items()] + [f"{key} has its default" for key in unset or ()]
    data = {"topic": name, "partitions": partitions, "set": settings, "unset": unset or [], **losses}
    return Answer(data, [f"changed topic {name}: {', '.join(changes)}"])


@command(app, "delete")
def delete(
    session: Session,
    names: Names,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> Answer:
    """Delete topics with all their records.

    `topic list --deleted` shows which ones can be restored, and for how long.
    """
    from chronik._jobs.client.losses import topic_losses
    from chronik._kafka.client.administration import topics

    with session.kafka() as client:
        for name in names:
            client.topic(name)
        losses = confirm_losses(session, topic_losses(client, names), f"Delete {', '.join(names)} with all records?", yes, always_asks=True)
        topics.delete(client, names)
    return Answer({"deleted": names, **losses}, [f"deleted topic {name}" for name in names])


@command(app, "delete-records")
def delete_records(
    session: Session,
    name: Name,
    offset: Annotated[int | None, typer.Option("--before-offset", "-o", help="Delete the records below this offset.", min=0)] = None,
    time: Annotated[
        str | None, typer.Option("--before-time", help="Delete up to the first record of this time: 2026-12-17T09:30, or 30m (ago).")
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="Delete all records.")] = False,
    partition: Annotated[list[int] | None, typer.Option("--partition", "-p", help="Only this partition; may be repeated.")] = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> Answer:
    """Delete the oldest records of a topic.

    Offsets, settings and the positions of groups stay.
    """
    if sum((offset is not None, time is not None, everything)) != 1:
        raise usage("choose one of --before-offset, --before-time and --all")
    from cli.ctl.old_records import delete_old_records

    return delete_old_records(session, name, partition, offset, time, yes)


@command(app, "undelete", ADMIN_CHANGE)
def undelete(
    session: Session,
    name: Annotated[str, typer.Argument(help="Name of the deleted topic.", show_default=False)],
    topic_id: Annotated[str, typer.Option("--id", help="Its id, if several topics of this name were deleted. Default: the last one.")] = "",
    replace: Annotated[bool, typer.Option("--replace", help="Delete a new topic of this name in the same step.")] = False,
    yes: Yes = False,
) -> Answer:
    """Restore a deleted topic, with its records, settings and committed offsets."""
    wanted = {"name": name, **({"topic_id": topic_id} if topic_id else {}), **({"replace": True} if replace else {})}
    losses = {}
    if replace:
        from cli.ctl.node_losses import topic_losses

        losses = confirm_losses(session, topic_losses(session, [name]), f"Replace the present topic {name}?", yes, always_asks=False)
    row = session.admin().post("/admin/topics/undelete", wanted) | losses
    lines = [f"restored topic {name}: {counted(row['partitions'], 'partition')}"]
    if away := row.get("without_leader"):
        text = f"partitions {', '.join(map(str, away))} have no leader yet, because most of their replicas are away or lost"
        lines.append(f"{text}; `chronik health` names the nodes to start")
    return Answer(row, lines)
