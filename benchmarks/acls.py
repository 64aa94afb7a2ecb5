"""`python -m benchmarks.acls [--acls N]`: CPU time of one change of ACLs and of one decision, with 1,000 ACLs and with many. No node runs."""

from __future__ import annotations

import argparse
import gc
import time
from collections.abc import Callable
from statistics import median

from broker.metadata.image import MetadataImage
from broker.metadata.operations.acls import CreateAcls
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.security.acls import Rights, Rules
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource

USERS = 1_000


def _acl(number: int) -> Acl:
    pattern = Pattern.PREFIXED if number % 4 == 0 else Pattern.LITERAL
    return Acl(Resource.TOPIC, f"topic-{number}.", pattern, f"User:{number % USERS}", "*", Operation.READ, Permission.ALLOW)


class Cluster:
    """The metadata, and the rules that a node makes of it."""

    def __init__(self) -> None:
        self.image = MetadataImage()
        self.rules = Rules({})
        self.count = 0

    def add(self, count: int) -> None:
        draft = Draft(self.image, ControllerPolicy())
        result = CreateAcls(tuple(map(_acl, range(self.count, self.count + count)))).execute(draft)
        if result.items[-1].error:
            raise SystemExit(result.items[-1].message)
        self.image, self.count = draft.image, self.count + count
        self.rules = Rules(self.image.acls, index=self.rules.index)

    def decide(self, count: int) -> None:
        rights = Rights(self.rules, "7", "10.0.0.1")
        for number in range(count):
            rights.may(Operation.READ, Resource.TOPIC, f"topic-{number * self.count // count}.")


def _cpu_ms(work: Callable[[], object], times: int) -> float:
    samples = []
    for _ in range(times):
        began = time.process_time()
        work()
        samples.append((time.process_time() - began) * 1000)
    return median(samples)


def measure(count: int) -> str:
    cluster = Cluster()
    cluster.add(count)
    gc.collect()
    decision_us = _cpu_ms(lambda: cluster.decide(1_000), 9)
    one_ms, many_ms = _cpu_ms(lambda: cluster.add(1), 21), _cpu_ms(lambda: cluster.add(250), 3)
    start_ms = _cpu_ms(lambda: Rules(cluster.image.acls), 1)
    return f"{count:>7} ACLs: add one {one_ms:.2f} ms, add 250 {many_ms:.1f} ms, first decision {decision_us:.1f} µs, whole index {start_ms:.0f} ms"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--acls", type=int, default=100_000)
    for size in (1_000, parser.parse_args().acls):
        print(measure(size))
