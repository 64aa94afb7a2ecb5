"""`kafka-acls`: adds and lists."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator
from itertools import groupby, product

from broker.security.acls import CLUSTER_NAME, EVERYTHING
from chronik._kafka.client.administration import acls
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource
from cli.standins.options import Options, connect

_OPERATIONS = {one.name.replace("_", ""): one for one in Operation if one != Operation.ANY}
_PRODUCER = {
    Resource.TOPIC: (Operation.WRITE, Operation.DESCRIBE, Operation.CREATE),
    Resource.TRANSACTIONAL_ID: (Operation.WRITE, Operation.DESCRIBE),
}
_CONSUMER = {Resource.TOPIC: (Operation.READ, Operation.DESCRIBE), Resource.GROUP: (Operation.READ,)}


def run(name: str, arguments: list[str]) -> None:
    options = Options(name).for_client()
    options.actions("--add", "--list")
    for flag in ("--topic", "--group", "--transactional-id", "--allow-principal", "--deny-principal", "--allow-host", "--deny-host"):
        options.add_argument(flag, action="append", default=[], type=str.strip)
    options.add_argument("--operation", action="append", default=[], type=lambda text: text.upper().replace("_", ""), choices=_OPERATIONS)
    options.add_argument("--resource-pattern-type", type=str.upper, default="LITERAL", choices=("LITERAL", "PREFIXED"))
    options.switches("--cluster", "--producer", "--consumer", "--idempotent", "--force")
    given = options.read(arguments)
    new = list(_new(given)) if given.action == "add" else []
    with connect(given) as client:
        if new:
            _show("Adding", acls.add(client, new))
            return
        for resource, entity, pattern in list(_resources(given)) or [(Resource.ANY, None, Pattern.ANY)]:
            _show("Current", acls.find(client, AclFilter(resource, entity, pattern, None, None, Operation.ANY, Permission.ANY)))


def _resources(given: Namespace) -> Iterator[tuple[Resource, str | None, Pattern]]:
    for resource in (Resource.TOPIC, Resource.GROUP, Resource.TRANSACTIONAL_ID):
        yield from ((resource, name, Pattern[given.resource_pattern_type]) for name in getattr(given, resource.name.lower()))
    if given.cluster or given.idempotent:
        yield Resource.CLUSTER, CLUSTER_NAME, Pattern.LITERAL


def _new(given: Namespace) -> Iterator[Acl]:
    role = given.producer or given.consumer
    if role and (given.operation or given.deny_principal or given.deny_host or not given.topic or given.cluster):
        raise ValueError("--producer and --consumer need --topic, and exclude --cluster, --operation, --deny-principal and --deny-host")
    if (role and given.consumer != bool(given.group)) or ((given.idempotent or (role and given.transactional_id)) and not given.producer):
        raise ValueError("--consumer goes together with --group; --idempotent and --transactional-id go with --producer")
    resources = list(_resources(given))
    who = [(*one, Permission.ALLOW) for one in product(given.allow_principal, given.allow_host or [EVERYTHING])]
    who += [(*one, Permission.DENY) for one in product(given.deny_principal, given.deny_host or [EVERYTHING])]
    if not resources or not who or (given.deny_host and not given.deny_principal):
        raise ValueError("--add needs a resource, such as --topic, and --allow-principal or --deny-principal; --deny-host needs the latter")
    for resource, name, pattern in resources:
        operations: list[Operation] = [_OPERATIONS[text] for text in given.operation or ["ALL"]]
        if role:
            operations = [*(_PRODUCER.get(resource, ()) if given.producer else ()), *(_CONSUMER.get(resource, ()) if given.consumer else ())]
            operations += [Operation.IDEMPOTENT_WRITE] if resource == Resource.CLUSTER else []
        for (principal, host, permission), operation in product(who, dict.fromkeys(operations)):
            yield Acl(resource, name or "", pattern, principal, host, operation, permission)


def _show(verb: str, rows: list[acls.Row]) -> None:
    def word(text: str) -> str:
        return text.upper().replace("-", "_")

    def resource(row: acls.Row) -> str:
        return f"ResourcePattern(resourceType={word(row['resource'])}, name={row['name']}, patternType={word(row['pattern'])})"

    for heading, found in groupby(sorted(rows, key=resource), resource):
        print(f"{verb} ACLs for resource `{heading}`:")
        for row in found:
            print(
                f"\t(principal={row['principal']}, host={row['host']}, operation={word(row['operation'])}, permissionType={word(row['permission'])})"
            )
        print()
