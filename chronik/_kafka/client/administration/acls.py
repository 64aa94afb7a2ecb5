"""ACLs: list, add, remove. Works with any Kafka-compatible cluster that enforces them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import check
from chronik._kafka.protocol._generated import create_acls, delete_acls, describe_acls
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource
from chronik._kafka.security.rights import on_cluster

Row = dict[str, Any]


def label(kind: Any, code: int) -> str:
    """The name of a code, as the commands write it; the number if a later version of Kafka has defined it."""
    return kind(code).name.lower().replace("_", "-") if code in set(kind) else str(code)


def row(acl: Acl) -> Row:
    return {
        "principal": acl.principal,
        "permission": label(Permission, acl.permission),
        "operation": label(Operation, acl.operation),
        "resource": label(Resource, acl.resource),
        "name": acl.name,
        "pattern": label(Pattern, acl.pattern),
        "host": acl.host,
    }


def _rows(acls: Iterable[Acl]) -> list[Row]:
    ordered = sorted(
        dict.fromkeys(acls), key=lambda acl: (acl.principal, acl.resource, acl.name, acl.pattern, acl.permission, acl.operation, acl.host)
    )
    return [row(acl) for acl in ordered]


def _fields(wanted: AclFilter) -> dict[str, Any]:
    """The filter as the requests contain it."""
    return {
        "resource_type_filter": wanted.resource,
        "resource_name_filter": wanted.name,
        "pattern_type_filter": wanted.pattern,
        "principal_filter": wanted.principal,
        "host_filter": wanted.host,
        "operation": wanted.operation,
        "permission_type": wanted.permission,
    }


def find(client: Client, wanted: AclFilter) -> list[Row]:
    """The ACLs that `wanted` selects, by principal."""
    request = describe_acls.DescribeAclsRequest(**_fields(wanted))

    def attempt() -> list[Row]:
        found = client.any().ask(request, describe_acls.DescribeAclsResponse)
        check(found.error_code, "list ACLs", found.error_message, client.access.needs(on_cluster("describe")))
        return _rows(
            Acl(one.resource_type, one.resource_name, one.pattern_type, acl.principal, acl.host, acl.operation, acl.permission_type)
            for one in found.resources
            for acl in one.acls
        )

    return client.retry(attempt)


def add(client: Client, acls: Sequence[Acl]) -> list[Row]:
    """Add ACLs; those that exist already stay. Returns all of them."""
    creations = [
        create_acls.AclCreation(
            resource_type=acl.resource,
            resource_name=acl.name,
            resource_pattern_type=acl.pattern,
            principal=acl.principal,
            host=acl.host,
            operation=acl.operation,
            permission_type=acl.permission,
        )
        for acl in acls
    ]

    def attempt() -> None:
        found = client.controller().ask(create_acls.CreateAclsRequest(creations=creations), create_acls.CreateAclsResponse)
        for one in found.results:
            check(one.error_code, "add ACLs", one.error_message, client.access.needs(on_cluster("alter")))

    client.retry(attempt)
    return _rows(acls)


def remove(client: Client, filters: Sequence[AclFilter]) -> list[Row]:
    """Remove all ACLs that one of the filters selects, and return them."""
    asked = [delete_acls.DeleteAclsFilter(**_fields(wanted)) for wanted in filters]

    def attempt() -> list[Row]:
        found = client.controller().ask(delete_acls.DeleteAclsRequest(filters=asked), delete_acls.DeleteAclsResponse)
        for one in found.filter_results:
            check(one.error_code, "remove ACLs", one.error_message, client.access.needs(on_cluster("alter")))
            for acl in one.matching_acls:
                check(acl.error_code, "remove ACLs", acl.error_message)
        return _rows(
            Acl(acl.resource_type, acl.resource_name, acl.pattern_type, acl.principal, acl.host, acl.operation, acl.permission_type)
            for one in found.filter_results
            for acl in one.matching_acls
        )

    return client.retry(attempt)
