"""An ACL with defaults for all its fields."""

from __future__ import annotations

from typing import Any

from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource

READ = Acl(Resource.TOPIC, "t", Pattern.LITERAL, "User:ann", "*", Operation.READ, Permission.ALLOW)


def acl(**changes: Any) -> Acl:
    return Acl(**{name: changes.get(name, getattr(READ, name)) for name in Acl.__struct_fields__})
