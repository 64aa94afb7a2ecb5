"""`python -m tests.fuzz.beside_kafka`: what the attack of `hostile.py` does to the honest client of three Apache Kafka brokers.

It is a measurement, and needs `java` and `mvn`. The brokers first get the attack to warm up.
"""

import argparse
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from confluent_kafka.admin import AdminClient, NewTopic

from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from tests.conformance.mirror import apache_kafka
from tests.fuzz.honest import PARTITIONS, Honest
from tests.fuzz.hostile import QUIET_SECONDS, TOPIC_SETTINGS, Plan, lower_priority, run_attack
from tests.fuzz.sessions import Attack
from tests.fuzz.values import HONEST, SCRATCH, STABLE
from tests.support.wire import Wire

WARM_SECONDS = 120


def create_topics(kafka):
    """Returns their ids."""
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap})
    topics = [NewTopic(name, PARTITIONS, 3, config=TOPIC_SETTINGS.get(name, {})) for name in (HONEST, *STABLE, *SCRATCH)]
    for created in admin.create_topics(topics).values():
        created.result()
    time.sleep(5)
    with Wire(kafka.ports[1][0], 60.0) as wire:
        return {topic.name: topic.topic_id for topic in wire.send(MetadataRequest(topics=None), MetadataResponse, 12).topics}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=180)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with apache_kafka(3) as (kafka, _), ProcessPoolExecutor(1, get_context("spawn"), lower_priority, (True,)) as process:
        ports, ids = [ports[0] for ports in kafka.ports.values()], create_topics(kafka)
        honest = Honest(kafka.bootstrap)
        honest.start()

        def attack_for(seconds):
            return process.submit(run_attack, Attack(ports, options.seed, ids), Plan(10**9, 64, 1_000, 0, seconds)).result()

        attack_for(WARM_SECONDS)
        time.sleep(QUIET_SECONDS)
        quiet = time.monotonic()
        time.sleep(QUIET_SECONDS)
        start = time.monotonic()
        attack = attack_for(options.seconds)
        end = time.monotonic()
        honest.stop()
        print(f"{attack.sent} requests in {end - start:.0f} s: {dict(attack.outcomes)}")
        print(f"  honest p99: {1000 * honest.p99(quiet, start):.1f} ms before, {1000 * honest.p99(start, end):.1f} ms meanwhile")
        print(f"  slowest honest record meanwhile: {1000 * max(taken for sent, taken in honest.latencies if start <= sent < end):.0f} ms")
        print(*honest.findings()[:10], sep="\n")


if __name__ == "__main__":
    main()
