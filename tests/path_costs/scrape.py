"""`python -m tests.path_costs.scrape --partitions 10000`: CPU time of one request for `/metrics` on a whole node, with the series of kafka_exporter
and without them. A consumer group has offsets in all partitions. Not included: HTTP and the garbage collector."""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import time
from dataclasses import replace
from typing import Any

from admin_api.metrics import MetricsText
from broker.node.parts.consumer_lag import GroupLag, PartitionLag
from tests.path_costs.many_partitions import Nodes


async def scrape(text: MetricsText) -> str:
    began_s, longest_s = time.process_time(), 0.0
    rendering = asyncio.ensure_future(text.render_aside())
    while not rendering.done():
        turn_s = time.thread_time()
        await asyncio.sleep(0.001)
        longest_s = max(longest_s, time.thread_time() - turn_s)
    total_s = time.process_time() - began_s
    return f"{len(rendering.result().splitlines())} lines, {1000 * total_s:.0f} ms of CPU, at most {1000 * longest_s:.0f} ms at a time on the loop"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=10_000)
    logging.disable()
    gc.disable()
    nodes = Nodes()
    nodes.create(parser.parse_args().partitions)
    nodes.stop()
    node: Any = nodes.processes[0].node
    lags = [PartitionLag(name, one.partition, 5, 9, 4, 100, "ok") for name, topic in node.base.image().topics.items() for one in topic.partitions]
    node.progress.member.consumer_lag.groups = {"all": GroupLag("all", "Stable", "ok", 4 * len(lags), 100, tuple(lags))}
    node.health.problems()  # a running node does it twice a second
    for exporter in (False, True):
        node.base.config = replace(node.base.config, admin=replace(node.base.config.admin, kafka_exporter_metrics=exporter))
        print(f"kafka_exporter_metrics={exporter}: {asyncio.run(scrape(MetricsText(node.view.families)))}", flush=True)


if __name__ == "__main__":
    main()
