"""`chronik mirror`: the commands and their flags. `cli.ctl.mirroring` does the work."""

from __future__ import annotations

from typing import Annotated

import typer

from cli.ctl.command import ADMIN_CHANGE, ADMIN_READ, Answer, Session, command, usage
from cli.ctl.consequences import confirm_losses

app = typer.Typer(help="Copy another cluster, with every offset kept.", rich_markup_mode=None, no_args_is_help=True)

FROM_HELP = "Brokers of the source, as host:port,host:port. The nodes connect to them."
Name = Annotated[str, typer.Argument(help="Name of the mirror.", show_default=False)]
TopicsFlag = Annotated[
    str | None, typer.Option("--topics", metavar="PATTERN", help="Regular expressions for whole names, with commas.", show_default="all")
]
ConfigFlag = Annotated[str | None, typer.Option("--command-config", metavar="FILE", help="A client's properties: TLS and login for the source.")]
ThrottleFlag = Annotated[str | None, typer.Option("--throttle", metavar="SIZE", help="What each broker may fetch per second, as in 50MB; 0: any.")]
YesFlag = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask.")]


@command(app, "create", ADMIN_CHANGE)
def create(
    session: Session,
    name: Name,
    source: Annotated[str, typer.Option("--from", help=FROM_HELP, show_default=False)],
    topics: TopicsFlag = None,
    command_config: ConfigFlag = None,
    replicas: Annotated[
        int | None, typer.Option("--replicas", min=1, help="Replicas of each copy.", show_default="the default, or the source's if more")
    ] = None,
    acls: Annotated[bool, typer.Option("--acls", help="Also copy all ACLs.")] = False,
    quotas: Annotated[bool, typer.Option("--quotas", help="Also copy all quotas.")] = False,
    throttle: ThrottleFlag = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show sizes, and what would behave differently here.")] = False,
) -> Answer:
    """Begin to copy topics, their settings and the offsets of groups. The source is only read."""
    from cli.ctl import mirroring

    fields = mirroring.fields_of(source, topics, command_config, throttle) | ({"quotas": True} if quotas else {})
    return mirroring.created(
        session.admin().post("/admin/mirrors", {"name": name, **fields, "replicas": replicas or 0, "acls": acls, "dry_run": dry_run})
    )


@command(app, "list", ADMIN_READ)
def list_mirrors(session: Session) -> Answer:
    """List the mirrors."""
    from cli.ctl import mirroring

    return mirroring.listed(session.admin())


@command(app, "status", ADMIN_READ)
def status(session: Session, name: Name, partitions: Annotated[bool, typer.Option("--partitions", help="Show each partition.")] = False) -> Answer:
    """Show how much is missing, and what keeps a mirror from copying. Exits with 1 unless all is here."""
    from cli.ctl import mirroring

    return mirroring.status(session.admin(session.timeout_s + mirroring.CHECK_S), name, partitions)


@command(app, "verify", ADMIN_CHANGE)
def verify(session: Session, name: Name, topics: TopicsFlag = None) -> Answer:
    """Read both sides, and compare every record. Exits with 1 if they differ, or if something is missing."""
    from cli.ctl import mirroring

    return mirroring.verify(session.admin(session.timeout_s + mirroring.CHECK_S), name, topics or "")


@command(app, "promote", ADMIN_CHANGE)
def promote(
    session: Session,
    name: Name,
    topics: TopicsFlag = None,
    quiet_for: Annotated[str, typer.Option("--quiet-for", metavar="TIME", help="How long nobody must write to the source.")] = "3s",
    ignore_groups: Annotated[bool, typer.Option("--ignore-groups", help="Promote although consumers still run in the source.")] = False,
    force: Annotated[bool, typer.Option("--force", help="The source is lost: keep what is here, and abort open transactions.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show the warnings, and count the jobs that will run again.")] = False,
    yes: YesFlag = False,
) -> Answer:
    """Wait until nothing is missing, take the last positions of groups, and open the topics for writes."""
    from cli.ctl import mirroring

    return mirroring.promote(session, {"name": name, "topics": topics or "", "ignore_groups": ignore_groups, "force": force}, quiet_for, yes, dry_run)


@command(app, "revert", ADMIN_CHANGE)
def revert(
    session: Session,
    name: Name,
    topics: TopicsFlag = None,
    quiet_for: Annotated[str, typer.Option("--quiet-for", metavar="TIME", help="How long no group must commit here.")] = "3s",
    keep_diverged: Annotated[bool, typer.Option("--keep-diverged", help="Append behind records that only the source has.")] = False,
    accept_loss: Annotated[bool, typer.Option("--accept-loss", help="Go on although records that the source lacks were deleted here.")] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Give up an unfinished revert, and open the topics here again.")] = False,
    yes: YesFlag = False,
) -> Answer:
    """Close promoted topics here, append their new records to the source, and set the groups there. Repeat it to resume."""
    from cli.ctl import mirroring

    request = {"name": name, "topics": topics or "", "keep_diverged": keep_diverged, "accept_loss": accept_loss, "cancel": cancel}
    return mirroring.revert(session, request, quiet_for, yes)


@command(app, "pause", ADMIN_CHANGE)
def pause(session: Session, name: Name) -> Answer:
    """Stop copying until `mirror resume`."""
    return Answer(session.admin().post("/admin/mirrors/change", {"name": name, "paused": True}), [f"mirror {name} is paused"])


@command(app, "resume", ADMIN_CHANGE)
def resume(session: Session, name: Name) -> Answer:
    """Continue after a pause."""
    return Answer(session.admin().post("/admin/mirrors/change", {"name": name, "paused": False}), [f"mirror {name} is resumed"])


@command(app, "alter", ADMIN_CHANGE)
def alter(
    session: Session,
    name: Name,
    source: Annotated[str | None, typer.Option("--from", help=FROM_HELP)] = None,
    topics: TopicsFlag = None,
    command_config: ConfigFlag = None,
    throttle: ThrottleFlag = None,
    acls: Annotated[bool | None, typer.Option("--acls/--no-acls", help="Begin or end to follow ACLs. Copied ones stay.")] = None,
    quotas: Annotated[bool | None, typer.Option("--quotas/--no-quotas", help="Begin or end to copy quotas.")] = None,
) -> Answer:
    """Change the throttle, the pattern for new topics, or the addresses and the login of the source."""
    from cli.ctl import mirroring

    fields = mirroring.fields_of(source, topics, command_config, throttle)
    if acls is not None:
        fields["acls"] = acls
    if quotas is not None:
        fields["quotas"] = quotas
    if not fields:
        raise usage("nothing to change; add --throttle, --topics, --acls, --no-acls, --quotas, --from or --command-config")
    found = session.admin().post("/admin/mirrors/change", {"name": name, **fields})
    return Answer(found, [*(f"note: {text}" for text in found.get("notes", ())), f"changed mirror {name}"])


@command(app, "delete", ADMIN_CHANGE)
def delete(
    session: Session,
    name: Name,
    delete_topics: Annotated[bool, typer.Option("--delete-topics", help="Also delete the copies that are not promoted.")] = False,
    yes: YesFlag = False,
) -> Answer:
    """Delete a mirror. Promoted topics stay."""
    losses = {}
    if delete_topics:
        from cli.ctl.node_losses import mirror_losses

        question = f"Delete mirror {name}, and its topics here that are not promoted?"
        losses = confirm_losses(session, mirror_losses(session, name), question, yes, always_asks=True)
    found = session.admin().post("/admin/mirrors/delete", {"name": name, "delete_topics": delete_topics}) | losses
    return Answer(found, [f"deleted mirror {name}", *(f"deleted topic {topic}" for topic in found["deleted_topics"])])
