"""DescribeClientQuotas (key 48), versions 0-1: list the quotas that a filter selects (KIP-546).

v1 flexible. A strict filter leaves out entities with types that it does not name.
"""

from __future__ import annotations

from functools import partial

from broker.io.steps import Steps
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.long_responses import Build
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.describe_client_quotas import (
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    ValueData,
)
from chronik._kafka.security.acls import Operation
from chronik._kafka.security.quotas import ENTITY_TYPES, IP, entity_of

EXACT, DEFAULT, ANY = 0, 1, 2


def handle(services: Services, request: Request, body: DescribeClientQuotasRequest) -> Build:
    kinds = {one.entity_type for one in body.components}
    if not kinds.issubset(ENTITY_TYPES):
        raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"The filter has an unknown entity type; known are {', '.join(ENTITY_TYPES)}.")
    if len(kinds) < len(body.components) or (IP in kinds and len(kinds) > 1):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "A filter may name each entity type once, and ip only alone.")
    if any(one.match_type not in ((DEFAULT, ANY) if one.match is None else (EXACT,)) for one in body.components):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The match type must be 0 (exact) with a name, and 1 (default) or 2 (any) without one.")
    return partial(_describe, services, body, kinds)


def _describe(services: Services, body: DescribeClientQuotasRequest, kinds: set[str]) -> Steps[DescribeClientQuotasResponse]:
    named = set(entity_of((one.entity_type, one.match) for one in body.components if one.match_type != ANY))
    entries = []
    for entity, values in services.broker.image.quotas.items():
        yield 1
        own = {kind for kind, _ in entity}
        if named.issubset(entity) and (kinds == own if body.strict else kinds <= own):
            yield len(entity) + len(values)
            parts = [EntityData(entity_type=kind, entity_name=name) for kind, name in entity]
            entries.append(EntryData(entity=parts, values=[ValueData(key=key, value=value) for key, value in values.items()]))
    return DescribeClientQuotasResponse(error_message=None, entries=entries)


def on_error(body: DescribeClientQuotasRequest, code: int, message: str) -> DescribeClientQuotasResponse:
    return DescribeClientQuotasResponse(error_code=code, error_message=message or None, entries=None)


API = Api(
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    versions=(0, 1),
    rights=on_cluster(Operation.DESCRIBE_CONFIGS),
    handler=returning(handle),
    on_error=on_error,
)
