"""Avro records that the console searches per CPU second of its gateway. `python -m benchmarks.search`

A search by a field decodes every value, so the others are given as a ratio to it.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Mapping
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory

import fastavro
import httpx
import psutil
from confluent_kafka import Producer

from benchmarks.ports import free_ports
from benchmarks.processes import Children
from benchmarks.systems.base import StartError
from benchmarks.systems.chronik import Chronik
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client, parse_servers

TYPES = {"id": "long", "customer": "string", "city": "string", "total": "double", "paid": "boolean", "note": ["null", "string"]}
FIELDS = [*({"name": name, "type": kind} for name, kind in TYPES.items()), {"name": "items", "type": {"type": "array", "items": "string"}}]
SCHEMA = {"type": "record", "name": "Order", "fields": FIELDS}
FILTERS = ("$.note=fragile", "key=order-0", "fragile", "1000000000")
"""Each matches only the oldest record."""


class WithRegistry(Chronik):
    def environment(self, node: int) -> Mapping[str, str]:
        return {**super().environment(node), "CHRONIK_SCHEMA_REGISTRY_PORT": str(free_ports(1)[0])}


def fill(bootstrap: str, schema_id: int, count: int) -> None:
    with Client(parse_servers(bootstrap), 60) as client:
        topics.create(client, "orders", 3, -1, {})
    producer, schema = Producer({"bootstrap.servers": bootstrap, "queue.buffering.max.messages": count}), fastavro.parse_schema(SCHEMA)
    for number in range(count):
        order = {"id": 10**9 + number, "customer": f"customer-{number % 997}", "city": "Bern", "total": number / 4, "paid": True}
        data = BytesIO()
        fastavro.schemaless_writer(data, schema, order | {"note": None if number else "fragile", "items": ["lamp", "chair", "table"]})
        producer.produce("orders", schema_id.to_bytes(5) + data.getvalue(), b"order-%d" % number)
    if producer.flush(60):
        raise StartError("the cluster did not take the records")


def search_cpu_s(http: httpx.Client, gateway: psutil.Process, text: str, count: int) -> float:
    before_s, position, scanned, found = sum(gateway.cpu_times()[:2]), None, 0, 0
    while True:
        page = http.post("records", json={"topic": "orders", "filter": text, "position": position}).raise_for_status().json()
        position, scanned, found = page["next"], scanned + page["scanned"], found + len(page["records"])
        if position is None:
            break
    if (scanned, found) != (count, 1):
        raise StartError(f"the search for {text} found {found} of {scanned} records, not 1 of {count}")
    return max(0.01, float(sum(gateway.cpu_times()[:2]) - before_s))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=200_000)
    count = parser.parse_args().records
    children = Children()
    children.guard()
    system = WithRegistry(children)
    with TemporaryDirectory() as directory:
        try:
            system.start(Path(directory, system.name))
            node = min(system.ports)
            url = f"http://127.0.0.1:{system.ports[node][2]}/console/api/"
            with httpx.Client(base_url=url, headers={"Chronik-Console": "1"}, timeout=60, trust_env=False) as http:
                registered = http.post("schema/register", json={"subject": "orders-value", "content": {"schema": json.dumps(SCHEMA)}})
                fill(system.bootstrap, registered.raise_for_status().json()["id"], count)
                (gateway,) = (child for child in psutil.Process(system.pids()[node]).children() if "gateway" in child.cmdline())
                costs_s = [search_cpu_s(http, gateway, text, count) for text in FILTERS]
        finally:
            children.stop_all()
    for text, cost_s in zip(FILTERS, costs_s, strict=True):
        print(f"{text}: {count / cost_s:,.0f} records per CPU second, ratio {costs_s[0] / cost_s:.1f}")


if __name__ == "__main__":
    main()
