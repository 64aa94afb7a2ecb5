"""Remedies for the errors of the Kafka client, in Celery's terms."""

from __future__ import annotations

from chronik._kafka.client.errors import Advice, Cause

ADVICE: Advice = {
    Cause.NO_BROKER: "start the cluster, or correct broker_url",
    Cause.CLOSED_BY_BROKER: "if it wants a login or TLS, write broker_url as chroniks://user:password@host:port",
    Cause.MECHANISM: "choose one with broker_login_method",
    Cause.DENIED: "see docs/guides/celery.md#rights",
    Cause.TOO_LARGE: "pass large data by reference, or set task_compression",
}
