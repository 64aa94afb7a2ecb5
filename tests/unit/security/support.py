"""ACLs and rules for tests."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Any

from broker.security.acls import AclKey, Rules
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource


def by_resource(acls: Iterable[Acl]) -> dict[AclKey, tuple[Acl, ...]]:
    found: dict[AclKey, tuple[Acl, ...]] = {}
    for acl in acls:
        key = (acl.resource, acl.pattern, acl.name)
        found[key] = (*found.get(key, ()), acl)
    return found


def steps(work: Callable[[], object]) -> int:
    """How many lines of Python `work` runs. Unlike time, it does not depend on the machine."""
    count = 0

    def trace(_frame: FrameType, event: str, _argument: Any) -> Any:
        nonlocal count
        count += event == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


def rules(*acls: Acl) -> Rules:
    found: dict[AclKey, list[Acl]] = {}
    for acl in acls:
        found.setdefault((acl.resource, acl.pattern, acl.name), []).append(acl)
    return Rules({key: tuple(listed) for key, listed in found.items()})


def acl(user: str, name: str, pattern: Pattern = Pattern.LITERAL, permission: Permission = Permission.ALLOW) -> Acl:
    return Acl(Resource.TOPIC, name, pattern, f"User:{user}", "*", Operation.WRITE, permission)
