"""Users of the cluster, changed over the admin API. So the first user needs no login, and a lost password locks nobody out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from broker.metadata.records import CredentialChanged
from broker.node.parts.base import NodeBase
from broker.refused import Refused
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.security.credentials import Credential

Json = Mapping[str, Any]

CHANGE_TIMEOUT_MS = 30_000
_CODES = {
    ErrorCode.UNSUPPORTED_VERSION: ("older_version", "see docs/operations/upgrade.md"),
    ErrorCode.REQUEST_TIMED_OUT: ("timeout", "see /admin/users before you try again"),
    ErrorCode.RESOURCE_NOT_FOUND: ("not_found", "see /admin/users"),
}


class Users:
    """Each method returns JSON types, or raises `Refused`."""

    def __init__(self, base: NodeBase) -> None:
        self._base = base

    def listed(self) -> Sequence[Json]:
        """All users, without secrets."""
        users = self._base.image().users
        return [{"name": name, "mechanisms": sorted(users[name])} for name in sorted(users)]

    async def create(self, name: str, credentials: Mapping[str, Credential], replace: bool) -> Json:
        """Create a user, or with `replace` give a user a new password. Credentials for other mechanisms, with the old one, are removed."""
        known = self._base.image().users.get(name)
        if known is not None and not replace:
            raise Refused("exists", f"there is a user {name}", "delete it first, or set a new password")
        if known is None and replace:
            raise Refused("not_found", f"there is no user {name}", "see /admin/users")
        changes = [CredentialChanged(name, mechanism, credential) for mechanism, credential in credentials.items()]
        await self._change([*changes, *(CredentialChanged(name, mechanism) for mechanism in known or () if mechanism not in credentials)])
        return {"name": name, "mechanisms": sorted(credentials)}

    async def delete(self, name: str) -> Json:
        known = self._base.image().users.get(name)
        if known is None:
            raise Refused("not_found", f"there is no user {name}", "see /admin/users")
        await self._change([CredentialChanged(name, mechanism) for mechanism in known])
        return {"name": name}

    async def _change(self, changes: Sequence[CredentialChanged]) -> None:
        try:
            for item in await self._base.controller.alter_credentials(changes, CHANGE_TIMEOUT_MS):
                if item.error:
                    raise KafkaError(ErrorCode(item.error), item.message or "")
        except KafkaError as error:
            code, hint = _CODES.get(error.code, ("invalid_request", "see docs/guides/logins.md"))
            raise Refused(code, error.message, hint) from error
