"""`python -m tests.fuzz.hostile --requests 1000000`: hostile requests to a three-node cluster that also serves a well-behaved client.

The requests are valid bytes with extreme values, reproducible by seed. Each finding names its session; `--session N` repeats that one alone.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, wait
from multiprocessing import active_children, get_context
from pathlib import Path
from typing import NamedTuple

from broker.io.machine import BUDGET_BYTES_MIN
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from tests.fuzz.crowd import crowd
from tests.fuzz.heavy import LARGE, RECOMPRESSED, attack_heavily
from tests.fuzz.honest import PARTITIONS, Honest
from tests.fuzz.sessions import FIRST_PATIENT, Attack, Session
from tests.fuzz.values import HONEST, INTERNAL, SCRATCH, STABLE
from tests.integration.support.clients import make_topic
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from tests.support.wire import Wire

MIB = 1 << 20
BUDGET_BYTES = BUDGET_BYTES_MIN
OWN_BYTES = 100 * MIB
"""Memory that a node may use beyond its budget."""
GROWTH_BYTES_MAX = 228 * MIB
"""During the generated requests. The huge ones are meant to fill the budget."""
WORK_MS_MAX = 250
"""Longest allowed pause of the event loop: five times the value in docs/internals/limits.md, because machines differ.

A request's time on the loop includes collections and waits for a core. So, like the latency, it is checked only in long runs on a quiet machine.
"""
LATENCY_FACTOR_MAX = 10.0
"""Leaves room for a noisy machine, and is a hundredth of what `beside_kafka.py` measures for Apache Kafka."""
PATIENT_SHARE = 0.25
"""Patient clients send so many requests for each one of the flood."""
ANSWERED_SHARE_MIN = 0.5
"""Of those. The others wait for records or members, or close their connection."""
QUIET_SECONDS = 40.0
"""For the latency of the well-behaved client without an attack."""
PROGRESS_SECONDS = 60
ENVIRONMENT = {
    "CHRONIK_KAFKA__QUEUED_MAX_REQUEST_BYTES": str(BUDGET_BYTES),
    "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "3",
}
TOPIC_SETTINGS = {"compacted": {"cleanup.policy": "compact"}, LARGE: {"retention.ms": "-1"}, RECOMPRESSED: {"compression.type": "zstd"}}
UNMOVED = (HONEST, *STABLE, LARGE, RECOMPRESSED)
"""Topics whose leaders no request may change, like those of the internal ones."""
_WRONG = re.compile(r"Traceback|unexpected error|InvariantError|AssertionError")
_CLIENT = re.compile(r"from 127\.0\.0\.1:(\d+)")
_PAUSE = re.compile(r"event loop paused for \d+ ms, of which it worked (\d+) ms")


class Plan(NamedTuple):
    """Size of an attack. `main` explains the fields."""

    requests: int
    connections: int
    crowd: int
    wave_seconds: float
    seconds: float = 1e9
    quiet_seconds: float = QUIET_SECONDS


def resident_bytes(node: NodeProcess, what: str = "VmRSS") -> int:
    """`VmRSS`: current memory; `VmHWM`: its maximum so far."""
    found = re.search(rf"{what}:\s+(\d+) kB", Path(f"/proc/{node.pid}/status").read_text())
    return int(found[1]) * 1024 if found is not None else 0


def topic_ids(cluster: ProcessCluster) -> dict[str, bytes]:
    with Wire(cluster.nodes[1].kafka, 60.0) as wire:
        names = [MetadataRequestTopic(name=name) for name in (HONEST, *STABLE, *SCRATCH)]
        request = MetadataRequest(topics=names, allow_auto_topic_creation=False)
        return {topic.name or "": topic.topic_id for topic in wire.send(request, MetadataResponse, 12).topics}


def prepare(cluster: ProcessCluster) -> None:
    """Create all topics, and wait until their preferred leaders lead."""
    for name in (*UNMOVED, *SCRATCH):
        make_topic(cluster, name, PARTITIONS, settings=TOPIC_SETTINGS.get(name))
    with Wire(cluster.nodes[1].kafka, 60.0) as wire:
        finds = [FindCoordinatorRequest(key="any", key_type=key_type) for key_type in (0, 1)]
        wait_until("the coordinators", lambda: not any(wire.send(find, FindCoordinatorResponse, 2).error_code for find in finds))

    def settled() -> bool:
        listed = json.loads(cluster.nodes[1].get("/admin/cluster/partitions")[1])
        return all(one["leader"] == one["replicas"][0] for one in listed if one["topic"] != "__meta")

    wait_until("the preferred leaders", settled, 90)


def terms(node: NodeProcess) -> dict[str, int]:
    """By partition. Unlike the log, which limits its lines, they show every election."""
    (meta,) = re.findall(r'^chronik_raft_term\{partition="__meta"\} (\d+)', node.get("/metrics")[1], re.MULTILINE)
    with Wire(node.kafka, 60.0) as wire:
        found = {f"{name}-{one.partition_index}": one.leader_epoch for name in (*UNMOVED, *INTERNAL) for one in wire.topic(name).partitions}
    return found | {"__meta": int(meta)}


class Watch:
    """Finds problems of the nodes since this object was created."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._nodes = list(cluster.nodes.values())
        self._logs = {node.node: node.log.stat().st_size for node in self._nodes}
        self._memory = {node.node: resident_bytes(node) for node in self._nodes}
        self._terms = {node.node: terms(node) for node in self._nodes}

    def growth(self) -> list[str]:
        grown = {node.node: resident_bytes(node, "VmHWM") - self._memory[node.node] for node in self._nodes if node.running}
        return [f"node {node} grew by {size // MIB} MiB" for node, size in grown.items() if size > GROWTH_BYTES_MAX]

    def findings(self, attack: Attack) -> list[str]:
        found = []
        for node in self._nodes:
            if not node.running:
                found.append(f"node {node.node} died: {node.log_tail()}")
                continue
            peak = resident_bytes(node, "VmHWM")
            print(f"  node {node.node}: memory {self._memory[node.node] // MIB} MiB before, {peak // MIB} MiB at most")
            if peak > BUDGET_BYTES + OWN_BYTES:
                found.append(f"node {node.node} took {peak // MIB} MiB")
            found += [f"node {node.node}: {line}" for line in self._lines(node, attack)]
            found += [f"node {node.node}: {name} has left term {term}" for name, term in self._terms[node.node].items() - terms(node).items()]
        return found

    def _lines(self, node: NodeProcess, attack: Attack) -> Iterator[str]:
        with node.log.open("rb") as log:
            log.seek(self._logs[node.node])
            for line in log.read().decode(errors="replace").split("\n"):
                pause = _PAUSE.search(line)
                if _WRONG.search(line) or (pause is not None and int(pause[1]) > WORK_MS_MAX):
                    client = _CLIENT.search(line)
                    session = attack.session_of(int(client[1])) if client is not None else -1
                    yield f"{line[:400]}{f'  (--seed {attack.seed} --session {session})' if session >= 0 else ''}"


def cpu_seconds(node: NodeProcess) -> float:
    """CPU time that the node has used."""
    fields = Path(f"/proc/{node.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def stolen_seconds() -> float:
    """Time in which the host of a virtual machine has run something else on its cores. Such pauses look like those of a node."""
    return int(Path("/proc/stat").read_text().split()[8]) / os.sysconf("SC_CLK_TCK")


def handled(node: NodeProcess) -> int:
    """Requests of all clients that have reached a handler. Those of a connection that is closed before its turn do not."""
    return sum(int(float(count)) for count in re.findall(r"^chronik_requests_total\S+ (\S+)$", node.get("/metrics")[1], re.MULTILINE))


def longest_requests(node: NodeProcess) -> list[tuple[float, str]]:
    """(milliseconds, API) of the longest time that a request has held the event loop, longest first."""
    found = re.findall(r'^chronik_request_loop_seconds_max\{api="(\w+)"\} (\S+)$', node.get("/metrics")[1], re.MULTILINE)
    return sorted(((1000 * float(seconds), api) for api, seconds in found), reverse=True)


def slowest_requests(node: NodeProcess, count: int = 6) -> str:
    """The APIs whose requests have held the event loop longest at a time, with the total."""
    text = node.get("/metrics")[1]
    total = dict(re.findall(r'^chronik_request_loop_seconds_total\{api="(\w+)"\} (\S+)$', text, re.MULTILINE))
    return ", ".join(f"{api} {most_ms:.0f} ms ({float(total[api]):.1f} s)" for most_ms, api in longest_requests(node)[:count])


def lower_priority(idle: bool) -> None:
    """Attackers have machines of their own, so this one must not take the nodes' cores. With `idle` it would starve beside other tests."""
    os.nice(5)
    if idle:
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))


def run_attack(attack: Attack, plan: Plan) -> Attack:
    """Runs in a process of its own, so that it disturbs neither the honest client nor its clock."""

    async def run() -> None:
        async with crowd(attack.ports, plan.crowd):
            await attack.run(plan.requests, plan.connections, plan.seconds)

    try:
        asyncio.run(run())
    except OSError as error:
        print(f"  the attack was broken off: {error!r}")
    return attack


def without_flood(attack: Attack, plan: Plan) -> tuple[Attack, Plan]:
    """A node serves a flood slowly, so most of its clients leave before their requests reach a handler. Those of this attack wait for that."""
    patient = Attack(attack.ports, attack.seed, attack.ids, FIRST_PATIENT + attack.first)
    return patient, plan._replace(requests=int(plan.requests * PATIENT_SHARE), connections=plan.connections // 2, crowd=0)


def hostile(cluster: ProcessCluster, attack: Attack, plan: Plan) -> list[str]:
    """Attack a prepared cluster, with a flood of generated requests, more of them one by one, and huge ones. Returns all problems."""
    honest = Honest(cluster.bootstrap)
    honest.start()
    wait_until("the group of the well-behaved client", lambda: honest.consumed)
    time.sleep(plan.quiet_seconds / 3)  # slow requests right after a start would make the comparison easy
    quiet = time.monotonic()
    time.sleep(plan.quiet_seconds)
    watch = Watch(cluster)
    nodes = list(cluster.nodes.values())
    used = [cpu_seconds(node) for node in nodes]
    start, stolen = time.monotonic(), stolen_seconds()
    measures_latency = plan.quiet_seconds >= QUIET_SECONDS
    failure: BaseException | None = None
    with ProcessPoolExecutor(1, get_context("spawn"), lower_priority, (measures_latency,)) as process:
        running = process.submit(run_attack, attack, plan)
        while wait([running], PROGRESS_SECONDS).not_done:
            now = time.monotonic()
            factor = honest.p99(now - PROGRESS_SECONDS, now) / (honest.p99(quiet, start) or 1)
            print(f"  {now - start:.0f} s: the honest p99 of the last {PROGRESS_SECONDS} s is {factor:.1f} times its quiet value", flush=True)
        attack = running.result()
        end = time.monotonic()
        shares = [100 * (cpu_seconds(node) - before) / (end - start) for node, before in zip(nodes, used, strict=True) if node.running]
        patient = process.submit(run_attack, *without_flood(attack, plan)).result()
        attack.sessions.extend(patient.sessions)
        found = watch.growth()
        heavy = time.monotonic()
        if all(node.running for node in nodes):
            failure = process.submit(attack_heavily, nodes[0].node, nodes[0].kafka, plan.wave_seconds).exception()
    honest.stop()
    print(f"{attack.sent} requests in {end - start:.0f} s, seed {attack.seed}: {dict(attack.outcomes)}")
    print(f"  CPU of the nodes: {', '.join(f'{share:.0f} %' for share in shares)}; of the attack: {100 * attack.cpu_seconds / (end - start):.0f} %")
    print(f"  then {patient.sent} requests one by one in {heavy - end:.0f} s, of which {patient.answered} were answered")
    print(f"  CPU time taken by the host: {stolen_seconds() - stolen:.1f} s")
    for node in nodes:
        if node.running:
            print(f"  node {node.node}: {handled(node)} requests handled; longest time on the event loop (total): {slowest_requests(node)}")
    before_s, meanwhile_s = honest.p99(quiet, start), honest.p99(start, end)
    print(f"  honest p99: {1000 * before_s:.1f} ms before, {1000 * meanwhile_s:.1f} ms meanwhile")
    print(f"  honest p99 beside huge requests: {1000 * honest.p99(heavy, time.monotonic()):.1f} ms")
    print(f"  a new honest client waited for {honest.slowest_start_s:.1f} s at most")
    found += [*watch.findings(attack), *honest.findings()]
    if failure is not None:
        found.append(f"the huge requests were broken off: {failure!r}")
    if attack.sent < plan.requests and end - start < plan.seconds:
        found.append(f"only {attack.sent} of {plan.requests} requests were sent")
    if measures_latency and patient.answered <= ANSWERED_SHARE_MIN * patient.sent:
        found.append(f"only {patient.answered} of {patient.sent} patient requests were answered, so few may have reached a handler")
    if measures_latency and meanwhile_s > LATENCY_FACTOR_MAX * before_s:
        found.append(f"the honest client's p99 was {meanwhile_s / before_s:.1f} times its quiet value")
    for node in (node for node in nodes if measures_latency and node.running):
        found += [f"node {node.node}: {api} held the loop for {ms:.0f} ms" for ms, api in longest_requests(node) if ms > WORK_MS_MAX]
    return found


def attack_on(cluster: ProcessCluster, seed: int, first: int = 0) -> Attack:
    """`first`: number of the first session."""
    return Attack([node.kafka for node in cluster.nodes.values()], seed, topic_ids(cluster), first)


def replay(cluster: ProcessCluster, seed: int, number: int) -> list[str]:
    """Print the requests of one session, and send them alone."""
    attack = attack_on(cluster, seed)
    for request in Session(seed, number, attack.ids).requests():
        print(request)
    watch = Watch(cluster)
    asyncio.run(attack.one(Session(seed, number, attack.ids)))
    time.sleep(1)
    return watch.growth() + watch.findings(attack)


def _stop(*_: object) -> None:
    """End the attack, and stop the nodes on the way out."""
    for attacker in active_children():
        attacker.kill()
    sys.exit(1)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=1_000_000)
    parser.add_argument("--connections", type=int, default=64, help="that send at the same time")
    parser.add_argument("--crowd", type=int, default=1_000, help="further connections: half requests, garbage, no reading, connecting in a loop")
    parser.add_argument("--wave-seconds", type=float, default=12, help="for each kind of huge request, after the generated ones")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--first", type=int, default=0, help="number of the first session, to continue an earlier run")
    parser.add_argument("--seconds", type=float, default=1e9, help="end after this time, although requests are left")
    parser.add_argument("--session", type=int, default=-1, help="print and send only this one")
    parser.add_argument("--dir", type=Path, help="keep the nodes' data and logs here")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, _stop)
    with tempfile.TemporaryDirectory() as directory, ProcessCluster(options.dir or Path(directory), 3, ENVIRONMENT) as cluster:
        prepare(cluster)
        if options.session >= 0:
            found = replay(cluster, options.seed, options.session)
        else:
            attack = attack_on(cluster, options.seed, options.first)
            found = hostile(cluster, attack, Plan(options.requests, options.connections, options.crowd, options.wave_seconds, options.seconds))
    print(*found, sep="\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
