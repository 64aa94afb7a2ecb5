"""API keys by number and name, from Kafka's schemas. The versions that the broker advertises are next to the handlers."""

from __future__ import annotations

from typing import Final, NamedTuple

from chronik._kafka.protocol.api_table import TABLE, ApiKey

__all__ = ["APIS", "NEVER_FLEXIBLE", "ApiInfo", "ApiKey"]

NEVER_FLEXIBLE: Final = 32767


class ApiInfo(NamedTuple):
    """`name` as Kafka writes it, versions as in the schema. `first_flexible_version` may be NEVER_FLEXIBLE (SaslHandshake, OffsetDelete)."""

    name: str
    first_version: int
    last_version: int
    first_flexible_version: int


APIS: Final[dict[int, ApiInfo]] = {key: ApiInfo(*row) for key, row in TABLE.items()}
