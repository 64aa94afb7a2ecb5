"""Passes OpenTelemetry's context from a sender to a handler, in headers. It acts only in a program that has imported OpenTelemetry."""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, ExitStack, nullcontext

from chronik._kafka.records.reader import Record
from chronik._topics.record import headers_of

_NOTHING = nullcontext()


def current_headers() -> dict[str, str]:
    """Those that carry the present span and baggage."""
    headers: dict[str, str] = {}
    context = sys.modules.get("opentelemetry.context")
    if context is not None and context.get_current():
        from opentelemetry import propagate

        propagate.inject(headers)
    return headers


def processing(topic: str, group: str, record: Record) -> AbstractContextManager[object]:
    """Inside it, the present span is a child of the sender's."""
    trace = sys.modules.get("opentelemetry.trace")
    if trace is None or (not record.headers and isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)):
        return _NOTHING
    from opentelemetry import context, propagate

    attributes = {
        "messaging.system": "kafka",
        "messaging.operation.type": "process",
        "messaging.destination.name": topic,
        "messaging.consumer.group.name": group,
        "messaging.kafka.offset": record.offset,
    }
    with ExitStack() as stack:
        stack.callback(context.detach, context.attach(propagate.extract(headers_of(record), context.Context())))
        stack.enter_context(
            trace.get_tracer("chronik").start_as_current_span(f"process {topic}", kind=trace.SpanKind.CONSUMER, attributes=attributes)
        )
        return stack.pop_all()
