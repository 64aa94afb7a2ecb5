"""`chronik acl`: who may do what."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Annotated, Any

import typer

from cli.ctl.command import Answer, CommandError, Exit, Session, command, usage
from cli.ctl.exits import warn
from cli.ctl.output import table

if TYPE_CHECKING:
    from chronik._kafka.security.acls import Acl

app = typer.Typer(help="Manage ACLs: who may do what.", rich_markup_mode=None, no_args_is_help=True)

COLUMNS = {"principal": "PRINCIPAL", "permission": "PERMISSION", "operation": "OPERATION", "resource": "RESOURCE", "shown": "NAME", "host": "HOST"}
_NAMES_ARE_LITERAL = "repeat the flag for several names, add --prefix for all that begin with one, or write '*' alone for all"

Principal = Annotated[str, typer.Argument(help="Name of the user; '*': everybody.", show_default=False)]
Names = list[str] | None
TopicFlag = Annotated[Names, typer.Option("--topic", help="A topic; '*': all. May be repeated, as the next ones.")]
GroupFlag = Annotated[Names, typer.Option("--group", help="A consumer group.")]
IdFlag = Annotated[Names, typer.Option("--transactional-id", help="A transactional id.")]
ClusterFlag = Annotated[bool, typer.Option("--cluster", help="The cluster.")]
OwnerFlag = Annotated[Names, typer.Option("--tokens-of", help="A user, for create-tokens and describe-tokens.")]
PrefixFlag = Annotated[bool, typer.Option("--prefix", help="Treat the names as prefixes.")]
OperationFlag = Annotated[Names, typer.Option("--operation", help="read, write, create, delete, alter, describe, alter-configs, all …")]
ProducerFlag = Annotated[bool, typer.Option("--producer", help="What a producer needs: for --topic, and --transactional-id if it has one.")]
ConsumerFlag = Annotated[bool, typer.Option("--consumer", help="What a consumer needs: for --topic and --group.")]
DenyFlag = Annotated[bool, typer.Option("--deny", help="Deny the operations, whatever other ACLs allow.")]
HostFlag = Annotated[str, typer.Option("--host", help="Only from this IP address or network (10.0.0.0/8).")]


@command(app, "list")
def list_acls(
    session: Session,
    principal: Annotated[str | None, typer.Argument(help="Only those of this user.", show_default=False)] = None,
    topic: Annotated[str | None, typer.Option("--topic", help="Only those that act on this topic.")] = None,
    group: Annotated[str | None, typer.Option("--group", help="Only those that act on this group.")] = None,
) -> Answer:
    """List ACLs."""
    from chronik._kafka.client.administration import acls
    from chronik._kafka.security.acls import AclFilter, Operation, Pattern, Permission, Resource

    if topic is not None and group is not None:
        raise usage("give --topic or --group, not both")
    if topic is not None and (why := _why_no_topic(topic, False)):
        warn(why)
    resource = Resource.TOPIC if topic is not None else Resource.GROUP if group is not None else Resource.ANY
    name = topic if topic is not None else group
    wanted = AclFilter(resource, name, Pattern.MATCH, principal and _principal(principal), None, Operation.ANY, Permission.ANY)
    with session.kafka() as client:
        rows = acls.find(client, wanted)
    return Answer(rows, acl_table(rows) if rows else ["no ACLs"])


@command(app, "add")
def add(
    session: Session,
    principal: Principal,
    topic: TopicFlag = None,
    group: GroupFlag = None,
    transactional_id: IdFlag = None,
    cluster: ClusterFlag = False,
    tokens_of: OwnerFlag = None,
    prefix: PrefixFlag = False,
    operation: OperationFlag = None,
    producer: ProducerFlag = False,
    consumer: ConsumerFlag = False,
    deny: DenyFlag = False,
    host: HostFlag = "*",
) -> Answer:
    """Allow or deny operations for a user.

    For example: chronik acl add ann --consumer --topic orders --group billing
    """
    from chronik._kafka.client.administration import acls

    names = _names(topic, group, transactional_id, cluster, tokens_of)
    wanted = _acls(principal, names, prefix, operation, {"producer": producer, "consumer": consumer}, deny, host)
    _check_can_match(principal, names, prefix)
    with session.kafka() as client:
        rows = acls.add(client, wanted)
    return Answer(rows, acl_table(rows))


@command(app, "remove")
def remove(
    session: Session,
    principal: Principal,
    topic: TopicFlag = None,
    group: GroupFlag = None,
    transactional_id: IdFlag = None,
    cluster: ClusterFlag = False,
    tokens_of: OwnerFlag = None,
    prefix: PrefixFlag = False,
    operation: OperationFlag = None,
    producer: ProducerFlag = False,
    consumer: ConsumerFlag = False,
    deny: DenyFlag = False,
    host: HostFlag = "*",
    everything: Annotated[bool, typer.Option("--all", help="All ACLs of the user.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> Answer:
    """Remove ACLs: repeat the flags that added them, or use --all."""
    from chronik._kafka.client.administration import acls
    from chronik._kafka.security.acls import AclFilter, Operation, Pattern, Permission, Resource

    names = _names(topic, group, transactional_id, cluster, tokens_of)
    if everything:
        if any(names.values()) or operation or producer or consumer:
            raise usage("--all removes all ACLs of the user; leave the other flags out")
        session.confirm(f"Remove all ACLs of {_principal(principal)}?", yes)
        filters = [AclFilter(Resource.ANY, None, Pattern.ANY, _principal(principal), None, Operation.ANY, Permission.ANY)]
    else:
        wanted = _acls(principal, names, prefix, operation, {"producer": producer, "consumer": consumer}, deny, host)
        filters = [AclFilter(one.resource, one.name, one.pattern, one.principal, one.host, one.operation, one.permission) for one in wanted]
    with session.kafka() as client:
        rows = acls.remove(client, filters)
    if not rows:
        raise CommandError(Exit.NOT_FOUND, f"there are no such ACLs; `chronik acl list {principal}` shows those that exist")
    return Answer(rows, ["removed:", *acl_table(rows)])


def _names(topics: Names, groups: Names, ids: Names, cluster: bool, owners: Names) -> dict[str, Names]:
    users = [name if name == "*" else _principal(name) for name in owners or ()]
    return {"topic": topics, "group": groups, "transactional-id": ids, "cluster": ["kafka-cluster"] if cluster else None, "user": users}


def _principal(name: str) -> str:
    return f"User:{name[5:] if name.lower().startswith('user:') else name}"


def _why_no_topic(name: str, prefix: bool) -> str:
    """ "" if a topic can have this name."""
    if re.fullmatch(r"[A-Za-z0-9._-]+", name) or (name == "*" and not prefix):
        return ""
    return f"no topic can have the name {name!r}; {_NAMES_ARE_LITERAL}"


def _check_can_match(principal: str, names: dict[str, Names], prefix: bool) -> None:
    """An ACL that matches nothing would seem to protect. Other names than those of topics may be any text. Raises CommandError."""
    for topic in names["topic"] or ():
        if why := _why_no_topic(topic, prefix):
            raise usage(why)
    for name in (*(names["group"] or ()), *(names["transactional-id"] or ())):
        if re.search(r"[*,]|^\s|\s$", name) and (prefix or name != "*"):
            warn(f"{name!r} matches only itself; {_NAMES_ARE_LITERAL}")
    user = _principal(principal).removeprefix("User:")
    is_list = "," in user and "=" not in user  # the name in a certificate has both
    if user != "*" and (is_list or re.search(r"\*|^\s|\s$|^(?i:group):", user)):
        warn(f"{user!r} matches only the user of exactly this name; there are no groups, lists or patterns of users, and '*' alone is everybody")


def acl_table(rows: list[dict[str, Any]]) -> list[str]:
    return table([{**row, "shown": row["name"] + ("…" if row["pattern"] == "prefixed" else "")} for row in rows], COLUMNS)


def _acls(
    principal: str, names: dict[str, list[str] | None], prefix: bool, operations: list[str] | None, roles: dict[str, bool], deny: bool, host: str
) -> list[Acl]:
    """The ACLs that the flags mean. `names`: by type of resource. Raises CommandError."""
    from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource

    chosen = {kind: found for kind, found in names.items() if found}
    wanted = _of_roles(chosen, roles) if any(roles.values()) else []
    if operations:
        if not chosen:
            raise usage("no resource is given; add --topic, --group, --transactional-id or --cluster")
        wanted += [(kind, _operation(name)) for kind in chosen for name in operations]
    if not wanted:
        raise usage("no operation is given; add --producer, --consumer or --operation")
    unused = chosen.keys() - {kind for kind, _ in wanted}
    if unused:
        raise usage(f"--{min(unused).replace('user', 'tokens-of')} is not needed for this; leave it out, or add --operation")
    if prefix and "cluster" in chosen:
        raise usage("--prefix cannot be combined with --cluster")
    pattern = Pattern.PREFIXED if prefix else Pattern.LITERAL
    permission = Permission.DENY if deny else Permission.ALLOW
    return [
        Acl(Resource[kind.upper().replace("-", "_")], name, pattern, _principal(principal), host, Operation[operation], permission)
        for kind, operation in dict.fromkeys(wanted)
        for name in chosen[kind]
    ]


def _operation(name: str) -> str:
    from chronik._kafka.security.acls import Operation

    code = name.upper().replace("-", "_")
    known = [one.name for one in Operation if one is not Operation.ANY]
    if code not in known:
        raise usage(f"there is no operation '{name}'; known are {', '.join(one.lower().replace('_', '-') for one in known)}")
    return code


def _of_roles(names: dict[str, list[str]], roles: dict[str, bool]) -> list[tuple[str, str]]:
    """(type of resource, operation): the same as `kafka-acls --producer` and `--consumer`."""
    if "topic" not in names:
        raise usage("--producer and --consumer need --topic")
    found = []
    if roles["producer"]:
        found += [("topic", operation) for operation in ("WRITE", "DESCRIBE", "CREATE")]
        found += [(kind, operation) for kind in names if kind == "transactional-id" for operation in ("WRITE", "DESCRIBE")]
    if roles["consumer"]:
        if "group" not in names:
            raise usage("--consumer needs --group, the consumer group; '*' allows all")
        found += [("topic", "READ"), ("topic", "DESCRIBE"), ("group", "READ")]
    return found
