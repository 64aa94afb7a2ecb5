"""Passes OpenTelemetry's context from a sender to a handler, in headers. It acts only in a program that has imported OpenTelemetry."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from chronik._formats.text_types import TYPES_HEADER
from chronik._jobs.record_ids import ID_HEADER
from chronik._kafka.records.reader import Record
from chronik._topics.errors import Retry
from chronik._topics.failures import NO_SCOPE, unwrapped
from chronik._topics.record import headers_of


def current_headers() -> dict[str, str]:
    """Those that carry the present span and baggage."""
    headers: dict[str, str] = {}
    context = sys.modules.get("opentelemetry.context")
    if context is not None and context.get_current():
        from opentelemetry import propagate

        propagate.inject(headers)
    return headers


def sending(topic: str) -> AbstractContextManager[object]:
    """Inside it, the present span is that of a send."""
    trace = sys.modules.get("opentelemetry.trace")
    if trace is None or isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
        return NO_SCOPE
    return _span("send", topic, {})


def processing(topic: str, group: str, partition: int, record: Record) -> AbstractContextManager[object]:
    """Inside it, the present span is a child of the sender's."""
    trace = sys.modules.get("opentelemetry.trace")
    if trace is None or (not _may_have_context(record) and isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)):
        return NO_SCOPE
    from opentelemetry import context, propagate

    attributes: dict[str, str | int] = {
        "messaging.consumer.group.name": group,
        "messaging.destination.partition.id": str(partition),
        "messaging.kafka.offset": record.offset,
    }
    with ExitStack() as stack:
        stack.callback(context.detach, context.attach(propagate.extract(headers_of(record), context.Context())))
        stack.enter_context(_span("process", topic, attributes))
        return stack.pop_all()


def _may_have_context(record: Record) -> bool:
    return any(name not in (ID_HEADER, TYPES_HEADER) for name, _ in record.headers)


@contextmanager
def _span(operation: str, topic: str, own: dict[str, str | int]) -> Iterator[None]:
    """Follows OpenTelemetry's conventions for messaging. Retry is no error."""
    from opentelemetry import trace

    attributes = own | {
        "messaging.system": "kafka",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": topic,
    }
    kind = trace.SpanKind.PRODUCER if operation == "send" else trace.SpanKind.CONSUMER
    span = trace.get_tracer("chronik").start_span(f"{operation} {topic}", kind=kind, attributes=attributes)
    with trace.use_span(span, end_on_exit=True, record_exception=False, set_status_on_exception=False):
        try:
            yield
        except Exception as error:
            if not isinstance(unwrapped(error), Retry):
                span.set_attribute("error.type", type(error).__qualname__)
                span.set_status(trace.StatusCode.ERROR, f"{type(error).__qualname__}: {error}")
                span.record_exception(error)
            raise
