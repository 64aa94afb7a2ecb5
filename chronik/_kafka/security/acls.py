"""An ACL, a filter for ACLs, and the numbers that Apache Kafka uses in both. `broker.security.acls` decides requests with them."""

from __future__ import annotations

from enum import IntEnum

import msgspec


class Resource(IntEnum):
    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class Pattern(IntEnum):
    """ANY and MATCH occur only in filters."""

    ANY = 1
    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


class Operation(IntEnum):
    ANY = 1
    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15

    @property
    def flag(self) -> str:
        """The spelling after `--operation`."""
        return self.name.lower().replace("_", "-")


class Permission(IntEnum):
    ANY = 1
    DENY = 2
    ALLOW = 3


class Acl(msgspec.Struct, frozen=True, array_like=True):
    """Part of records of `__meta`: a new field needs a default. `principal`: "User:name" or "User:*"."""

    resource: int
    name: str
    pattern: int
    principal: str
    host: str
    operation: int
    permission: int


class AclFilter(msgspec.Struct, frozen=True, array_like=True):
    """Selects ACLs. None and ANY match everything. `pattern` MATCH: the ACLs that act on the resource `name`."""

    resource: int
    name: str | None
    pattern: int
    principal: str | None
    host: str | None
    operation: int
    permission: int
