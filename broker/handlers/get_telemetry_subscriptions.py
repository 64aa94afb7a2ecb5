"""GetTelemetrySubscriptions (key 71), version 0: return the metrics that a client is to push (KIP-714); advertised while there is a subscription."""

from __future__ import annotations

from uuid import uuid4

from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.permissions import OPEN
from broker.serving.routes import returning
from broker.serving.services import ZERO_ID, Services
from broker.serving.telemetry.subscriptions import push_bytes_max, traits_of
from chronik._kafka.protocol._generated.get_telemetry_subscriptions import GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse
from chronik._kafka.records.compression import Codec


def handle(services: Services, request: Request, body: GetTelemetrySubscriptionsRequest) -> GetTelemetrySubscriptionsResponse:
    instance_id = uuid4().bytes if body.client_instance_id == ZERO_ID else body.client_instance_id
    wanted = services.subscriptions.wanted_from(traits_of(request, instance_id), services.broker.image.client_metrics)
    return GetTelemetrySubscriptionsResponse(
        client_instance_id=instance_id,
        subscription_id=wanted.subscription_id,
        accepted_compression_types=[Codec.GZIP],  # the one for which no client needs a native library
        push_interval_ms=wanted.interval_ms,
        telemetry_max_bytes=push_bytes_max(services.broker.settings),
        delta_temporality=False,  # Prometheus wants totals
        requested_metrics=list(wanted.prefixes),
    )


def on_error(body: GetTelemetrySubscriptionsRequest, code: int, message: str) -> GetTelemetrySubscriptionsResponse:
    return GetTelemetrySubscriptionsResponse(error_code=code)


API = Api(
    GetTelemetrySubscriptionsRequest,
    GetTelemetrySubscriptionsResponse,
    versions=(0, 0),
    rights=OPEN,
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(GetTelemetrySubscriptionsResponse),
    steady=True,  # it shares a connection with Produce and Fetch, which would wait behind it
)
