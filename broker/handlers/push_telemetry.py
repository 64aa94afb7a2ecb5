"""PushTelemetry (key 72), version 0: accept the metrics of a client, and show them in `/metrics` (KIP-714); advertised like key 71."""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.permissions import OPEN
from broker.serving.routes import returning
from broker.serving.services import ZERO_ID, Services
from broker.serving.telemetry.otlp import read_values
from broker.serving.telemetry.subscriptions import PUSH_BYTES_MAX, push_bytes_max, traits_of
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.push_telemetry import PushTelemetryRequest, PushTelemetryResponse
from chronik._kafka.records.compression import Codec, CompressionError, TooLargeError, decompress

REQUEST_BYTES_MAX = 2 * PUSH_BYTES_MAX


def handle(services: Services, request: Request, body: PushTelemetryRequest) -> PushTelemetryResponse:
    if body.client_instance_id == ZERO_ID:
        raise KafkaError(ErrorCode.INVALID_REQUEST)
    client = traits_of(request, body.client_instance_id)
    wanted = services.subscriptions.wanted_from(client, services.broker.image.client_metrics)
    if body.subscription_id != wanted.subscription_id:
        raise KafkaError(ErrorCode.UNKNOWN_SUBSCRIPTION_ID)
    if not body.terminating and services.client_metrics.is_early(client, wanted.interval_ms):
        raise KafkaError(ErrorCode.THROTTLING_QUOTA_EXCEEDED)
    if wanted.prefixes and body.metrics:
        values, complete = read_values(_payload(body, push_bytes_max(services.broker.settings)), wanted.includes)
        services.client_metrics.put(client, values, complete, 0 if body.terminating else wanted.interval_ms)
    return PushTelemetryResponse()


def _payload(body: PushTelemetryRequest, bytes_max: int) -> bytes:
    if body.compression_type not in list(Codec):
        raise KafkaError(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE)
    if len(body.metrics) > bytes_max:
        raise KafkaError(ErrorCode.TELEMETRY_TOO_LARGE)
    try:
        return bytes(decompress(body.compression_type, body.metrics, PUSH_BYTES_MAX))
    except TooLargeError:
        raise KafkaError(ErrorCode.TELEMETRY_TOO_LARGE) from None
    except CompressionError:
        raise KafkaError(ErrorCode.INVALID_RECORD) from None


def on_error(body: PushTelemetryRequest, code: int, message: str) -> PushTelemetryResponse:
    return PushTelemetryResponse(error_code=code)


API = Api(
    PushTelemetryRequest,
    PushTelemetryResponse,
    versions=(0, 0),
    rights=OPEN,
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(PushTelemetryResponse),
    steady=True,
    request_bytes_max=REQUEST_BYTES_MAX,
)
