"""The operation that sets and removes quotas."""

from __future__ import annotations

from collections import Counter

import msgspec

from broker.metadata import records as r
from broker.metadata.levels import QUOTAS
from broker.metadata.operations.draft import Draft, ItemResult, OperationResult
from broker.metadata.operations.operation import OperationBase
from chronik._base.address import ip_of
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.security.quotas import CLIENT_ID, CLIENT_QUOTAS, CONNECTIONS, FETCH, IP, NAME_CHARACTERS_MAX, PRODUCE, USER, Entity

ENTITIES_MAX = 10_000
_WHOLE_MAX = {PRODUCE: 2**63, FETCH: 2**63, CONNECTIONS: 2**31 - 1}
"""Quotas that are whole numbers. Java's largest long is 2**63 as a double."""


class QuotaChange(msgspec.Struct, frozen=True):
    """`values`: pairs of quota and value; None removes it."""

    entity: Entity
    values: tuple[tuple[str, float | None], ...]


class AlterQuotas(OperationBase, frozen=True, omit_defaults=True):
    """Returns one result per change. Each is made completely or not at all."""

    changes: tuple[QuotaChange, ...]
    validate_only: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        times = Counter(change.entity for change in self.changes)
        items = []
        for change in self.changes:
            try:
                problem = "The request names the entity more than once." if times[change.entity] > 1 else _problem(change)
                if problem:
                    raise KafkaError(ErrorCode.INVALID_REQUEST, problem)
                self._change(draft, change)
            except KafkaError as error:
                items.append(ItemResult.of(error))
            else:
                items.append(ItemResult())
        return OperationResult(items=tuple(items))

    def _change(self, draft: Draft, change: QuotaChange) -> None:
        known = draft.image.quotas.get(change.entity, {})
        values = {key: float(value) for key, value in {**known, **dict(change.values)}.items() if value is not None}
        if values and not known and len(draft.image.quotas) >= ENTITIES_MAX:
            raise KafkaError(ErrorCode.POLICY_VIOLATION, f"{ENTITIES_MAX} entities have quotas, which is the limit. Use defaults, or remove others.")
        if values != known and not self.validate_only:
            draft.use_level(QUOTAS)
            draft.add(r.QuotasChanged(change.entity, values))


def _problem(change: QuotaChange) -> str:
    """Why the change is not valid, or ""."""
    kinds = [kind for kind, _ in change.entity]
    if kinds not in ([USER], [CLIENT_ID], [CLIENT_ID, USER], [IP]):
        return f"Invalid entity: quotas belong to a {USER}, a {CLIENT_ID}, both, or an {IP}."
    for kind, name in change.entity:
        if name is not None and not 0 < len(name) <= NAME_CHARACTERS_MAX:
            return f"The name of the {kind} must have 1 to {NAME_CHARACTERS_MAX} characters."
        if name is not None and kind == IP and str(ip_of(name) or "") != name:
            return f"{name!r} is not an IP address. Host names are not resolved."
    if len(dict(change.values)) < len(change.values):
        return "The request names a quota of this entity more than once."
    possible = (CONNECTIONS,) if kinds == [IP] else CLIENT_QUOTAS
    for key, value in change.values:
        if key not in possible:
            return f"This entity has no quota {key[:100]!r}; it can have {', '.join(possible)}."
        if value is not None and not 0 < value < float("inf"):
            return f"{key} must be a finite number above 0, not {value}. For no limit, remove it."
        if value is not None and key in _WHOLE_MAX and (value % 1 or value > _WHOLE_MAX[key]):
            return f"{key} must be a whole number up to {_WHOLE_MAX[key]}, not {value}."
    return ""
