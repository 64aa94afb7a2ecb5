"""`chronik bench`: how long a cluster takes to acknowledge records."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Annotated

import typer

from cli.ctl import complete
from cli.ctl.command import KAFKA, Answer, Session, command


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    command(app, "bench", KAFKA)(bench)


def bench(
    session: Session,
    topic: Annotated[str, typer.Argument(help="An existing topic. It gets the records.", show_default=False, autocompletion=complete.topics)],
    requests: Annotated[int, typer.Option("--requests", help="Number of requests.", min=1)] = 500,
    records: Annotated[int, typer.Option("--records", help="Records in each request.", min=1)] = 1,
    size: Annotated[int, typer.Option("--size", help="Bytes of each record.", min=0, max=1_000_000)] = 100,
) -> Answer:
    """Measure how long writing takes.

    Sends one request at a time and waits for its acknowledgement by all in-sync replicas. This shows the latency, not the maximum throughput.
    """
    from chronik._kafka.client.producing.producer import Producer
    from chronik._kafka.records.reader import Record

    times = []
    with session.kafka() as client, Producer(client) as producer:
        client.topic(topic)
        for _ in range(requests):
            batch = [Record(0, time.time_ns() // 1_000_000, b"bench", bytes(size))] * records
            start = time.perf_counter()
            producer.write(topic, batch)
            times.append((time.perf_counter() - start) * 1000)
    seconds = sum(times) / 1000
    latency = {f"p{percent}_ms": round(percentile(times, percent), 2) for percent in (50, 95, 99, 100)}
    data = {"requests": requests, "records": requests * records, "records_per_second": round(requests * records / seconds), **latency}
    text = f"{requests * records} records in {seconds:.1f} s, {data['records_per_second']} per second"
    shown = ", ".join(f"{name.removesuffix('_ms').upper()} {value:g} ms" for name, value in latency.items())
    return Answer(data, [text, f"Latency: {shown}"])


def percentile(values: Sequence[float], percent: int) -> float:
    """The smallest value that is not exceeded by `percent` of all."""
    return sorted(values)[max(0, -(-len(values) * percent // 100) - 1)]
