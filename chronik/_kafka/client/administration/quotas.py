"""Quotas: list and change. Works with any Kafka-compatible cluster."""

from __future__ import annotations

from collections.abc import Mapping

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import check
from chronik._kafka.protocol._generated import alter_client_quotas as alter
from chronik._kafka.protocol._generated import describe_client_quotas as describe
from chronik._kafka.security.quotas import Entity, Quotas, entity_of
from chronik._kafka.security.rights import on_cluster


def find(client: Client) -> Quotas:
    """All quotas of the cluster."""

    def attempt() -> Quotas:
        found = client.any().ask(describe.DescribeClientQuotasRequest(components=[]), describe.DescribeClientQuotasResponse)
        check(found.error_code, "list quotas", found.error_message, client.access.needs(on_cluster("describe-configs")))
        return {
            entity_of((part.entity_type, part.entity_name) for part in entry.entity): {one.key: one.value for one in entry.values}
            for entry in found.entries or ()
        }

    return client.retry(attempt)


def change(client: Client, entity: Entity, values: Mapping[str, float | None]) -> None:
    """Set quotas of an entity; None removes one. Its others stay."""
    entry = alter.AlterClientQuotasRequestEntryData(
        entity=[alter.EntityData(entity_type=kind, entity_name=name) for kind, name in entity],
        ops=[alter.OpData(key=key, value=value or 0.0, remove=value is None) for key, value in values.items()],
    )

    def attempt() -> None:
        for result in client.any().ask(alter.AlterClientQuotasRequest(entries=[entry]), alter.AlterClientQuotasResponse).entries:
            check(result.error_code, "change quotas", result.error_message, client.access.needs(on_cluster("alter-configs")))

    client.retry(attempt)
