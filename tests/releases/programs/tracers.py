"""Turns on the tracer that the variable TRACER names. A program imports it before its drivers. No span leaves the process."""

import os
import sys

from results import report

TRACED = "traced"
"""The result that shows that the tracer has seen the statement of `is_new`."""


def notice(text):
    if "insert into chronik_outbox_handled" in text:
        report(TRACED)


def start_ddtrace():
    import ddtrace
    from ddtrace.trace import TraceFilter, tracer

    class Dropping(TraceFilter):
        def process_trace(self, trace):
            for span in trace:
                notice(span.resource)

    tracer.configure(trace_processors=[Dropping()])
    ddtrace.patch(psycopg=True, asyncpg=True, sqlite3=True, sqlalchemy=True, django=True)


def start_opentelemetry():
    from opentelemetry import trace
    from opentelemetry.instrumentation import asyncpg, psycopg, psycopg2, sqlalchemy, sqlite3
    from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

    class Dropping(SpanProcessor):
        def on_end(self, span):
            notice(str(dict(span.attributes)))

    provider = TracerProvider()
    provider.add_span_processor(Dropping())
    trace.set_tracer_provider(provider)
    kinds = (asyncpg.AsyncPGInstrumentor, psycopg.PsycopgInstrumentor, psycopg2.Psycopg2Instrumentor, sqlite3.SQLite3Instrumentor)
    for instrumentor in (*kinds, sqlalchemy.SQLAlchemyInstrumentor):
        instrumentor().instrument(skip_dep_check=True)


if "TRACER" in os.environ:
    sys.path.insert(0, os.environ["TRACER_FOLDER"])
    {"ddtrace": start_ddtrace, "opentelemetry": start_opentelemetry}[os.environ["TRACER"]]()
