"""`python -m benchmarks.schemas_and_rest [--records N]`: the cost of schema validation, and of producing through the REST proxy, on one node."""

from __future__ import annotations

import argparse
import json
import time
from statistics import median

import httpx
import psutil
from confluent_kafka import Producer

from chronik.testing import Cluster

ROUNDS, PER_REQUEST = 3, 100
CHECKED = {"confluent.value.schema.validation": "true"}
TOPICS = {"unchecked": {}, "id": CHECKED, "content": CHECKED | {"schema.validation.level": "content"}}


def _cpu_s() -> float:
    """Of the node and its gateway."""
    return sum(sum(one.cpu_times()[:2]) for one in psutil.Process().children(recursive=True))


def _produce(producer: Producer, topic: str, value: bytes, count: int) -> tuple[float, float]:
    """Records per second, and per CPU second."""
    began_s, cpu_s = time.monotonic(), _cpu_s()
    for _ in range(count):
        producer.produce(topic, value)
    producer.flush()
    return count / (time.monotonic() - began_s), count / max(_cpu_s() - cpu_s, 0.01)


def _check_stored(http: httpx.Client, topic: str, count: int) -> None:
    if (stored := http.get(f"/topics/{topic}/partitions/0/offsets").json()["end_offset"]) != count:
        raise SystemExit(f"{topic} has {stored} of {count} records")


def validation(kafka: Cluster, http: httpx.Client, count: int) -> None:
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, "queue.buffering.max.messages": 0})
    schema, value = json.dumps({"type": "fixed", "name": "Kilobyte", "size": 995}), (1).to_bytes(5) + bytes(995)
    for topic, settings in TOPICS.items():
        kafka.create_topic(topic, config=settings)
        http.post(f"{kafka.schema_registry_url}/subjects/{topic}-value/versions", json={"schema": schema}).raise_for_status()
        _produce(producer, topic, value, 1_000)
    rounds = [{topic: _produce(producer, topic, value, count) for topic in TOPICS} for _ in range(ROUNDS)]
    for topic in TOPICS:
        _check_stored(http, topic, 1_000 + ROUNDS * count)
        rate, per_cpu = (median(one[topic][kind] / one["unchecked"][kind] for one in rounds) for kind in (0, 1))
        print(f"{topic}: {median(one[topic][0] for one in rounds):,.0f} records/s; {rate:.2f} of the unchecked rate, {per_cpu:.2f} per CPU second")


def proxy(http: httpx.Client, requests: int) -> None:
    body = json.dumps({"records": [{"key": f"order-{n}", "value": {"id": n, "price": 19.99, "note": "x" * 60}} for n in range(PER_REQUEST)]})
    http.headers["Content-Type"] = "application/vnd.kafka.json.v2+json"
    http.post("/topics/rest", content=body).raise_for_status()
    cpu_s = _cpu_s()
    for _ in range(requests):
        http.post("/topics/rest", content=body)
    used_s = _cpu_s() - cpu_s
    _check_stored(http, "rest", (requests + 1) * PER_REQUEST)
    print(f"REST proxy: {requests * PER_REQUEST / used_s:,.0f} JSON records per CPU second of node and gateway")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=100_000, help="records of each round")
    count = parser.parse_args().records
    with Cluster() as kafka, httpx.Client(base_url=kafka.rest_proxy_urls[0], timeout=60, trust_env=False) as http:
        proxy(http, count // PER_REQUEST)
        del http.headers["Content-Type"]
        validation(kafka, http, count)


if __name__ == "__main__":
    main()
