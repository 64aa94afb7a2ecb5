"""`python -m tests.chaos.retention --seconds 240`: a steady load on small logs that delete all the time, with a kill -9 now and then.

Measures the disk use of the topic and the memory of each node every half second.
The disk use must stay below the limit in `docs/guides/retention.md`.
Memory must not grow: its highest value in the last third of the run may exceed that of the second third only by GROWTH_BYTES. At the end a new
consumer reads what is left: offsets without gaps, and at each offset the record that was acknowledged there.

The first node is never killed if there are others: a restart would hide a leak.
"""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from tests.chaos.run import CLIENT, TOPIC, read_final
from tests.integration.support.clients import disk_bytes
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from tests.support.reports import wrong_reports

MIB = 1 << 20
RECORD_BYTES = 16 << 10
BURST = 48
"""Records that are sent together."""
DELETE_DELAY_MS = 1000
SETTLE_S = 2
"""What is written in this time may come on top of the limit, because files wait for DELETE_DELAY_MS."""
JOURNAL_BYTES, RECOVERY_S = 128 * MIB, 10
"""A restarted node writes what it finds in its journal to segments again."""
GROWTH_BYTES = 32 * MIB


@dataclass
class Load:
    """Sends numbered records at a steady rate. `acknowledged`: by partition, number -> offset, if it was reported."""

    bootstrap: str
    partitions: int
    bytes_per_second: int
    acknowledged: list[dict[int, int | None]] = field(default_factory=list)
    stop: threading.Event = field(default_factory=threading.Event)
    errors: list[str] = field(default_factory=list)

    def run(self) -> None:
        self.acknowledged = [{} for _ in range(self.partitions)]
        settings = {"enable.idempotence": True, "linger.ms": 5, "message.timeout.ms": 120_000, "retry.backoff.ms": 50}
        producer = Producer({"bootstrap.servers": self.bootstrap, **settings, **CLIENT, "socket.timeout.ms": 30_000})
        filler = random.Random(1).randbytes(RECORD_BYTES - 8)
        number, next_at = 0, time.monotonic()
        while not self.stop.is_set():
            try:
                delivered = lambda error, message, n=number: self._delivered(n, error, message)  # noqa: E731
                producer.produce(TOPIC, number.to_bytes(8, "big") + filler, partition=number % self.partitions, on_delivery=delivered)
                number += 1
                next_at = max(next_at + RECORD_BYTES / self.bytes_per_second, time.monotonic() - 1)
            except BufferError:
                producer.poll(0.05)
            if number % BURST == 0:
                producer.poll(0)
                time.sleep(max(0.0, next_at - time.monotonic()))
        producer.flush(60)

    def _delivered(self, number: int, error: KafkaError | None, message: object) -> None:
        if error is not None:
            self.errors.append(str(error))
        else:
            self.acknowledged[message.partition()][number] = message.offset()  # type: ignore[attr-defined]


def memory_bytes(node: NodeProcess) -> int:
    return int(Path(f"/proc/{node.pid}/statm").read_text().split()[1]) * 4096 if node.running else 0


def growth(samples: list[int]) -> list[str]:
    """Compare the highest memory of the thirds of a run. `samples`: of the largest node."""
    third = len(samples) // 3
    peaks = [max(samples[start * third : (start + 1) * third], default=0) for start in range(3)]
    text = f"largest node in each third of the run: {', '.join(f'{peak / MIB:.0f}' for peak in peaks)} MiB"
    print(text)
    return [f"memory grows: {text}"] if peaks[2] > peaks[1] + GROWTH_BYTES else []


@dataclass(frozen=True, slots=True)
class Sample:
    """Bytes of each node, `seconds` after the start."""

    seconds: float
    disk: list[int]
    memory: list[int]


def draw(samples: list[Sample], limit: int, path: Path) -> None:
    from matplotlib.figure import Figure

    figure = Figure(figsize=(8, 5), layout="constrained")
    disk, memory = figure.subplots(2, sharex=True)
    minutes = [sample.seconds / 60 for sample in samples]
    for number in reversed(range(len(samples[0].disk))):
        disk.plot(minutes, [sample.disk[number] / MIB for sample in samples], linewidth=0.6)
        memory.plot(minutes, [sample.memory[number] / MIB for sample in samples], linewidth=0.9, label=f"node {number + 1}")
    disk.axhline(limit / MIB, color="black", linestyle=":", label="documented limit")
    disk.set(ylabel="disk, MiB", ylim=(0, None))
    memory.set(ylabel="memory, MiB", ylim=(0, None), xlabel="minutes")
    for axes in (disk, memory):
        axes.legend(fontsize=8, frameon=False, loc="lower right", ncols=3, reverse=True)
    figure.savefig(path, dpi=100)


def wrong_records(load: Load) -> list[str]:
    """Read what is left and compare it with what was acknowledged."""
    found = []
    for partition, records in read_final(load.bootstrap, load.partitions).items():
        offsets = [offset for offset, _ in records]
        expected = load.acknowledged[partition]
        last = max(offset or 0 for offset in expected.values())
        print(f"partition {partition}: {len(expected)} records acknowledged, {len(records)} left, {offsets[0]} to {offsets[-1]}")
        if offsets != list(range(offsets[0], offsets[0] + len(offsets))) or offsets[-1] < last:
            found.append(f"partition {partition}: gaps, or the end is missing: {offsets[0]} to {offsets[-1]}, {len(offsets)} records")
        first = int.from_bytes(records[0][1][:8], "big")
        kept = [(partition, offset, b"%d" % number) for number, offset in expected.items() if number >= first or (offset or -1) >= offsets[0]]
        found += wrong_reports(kept, [(partition, offset, b"%d" % int.from_bytes(value[:8], "big")) for offset, value in records])
    return found


def run(directory: Path, options: argparse.Namespace) -> int:
    """Returns the number of problems."""
    nodes, seconds, mb_per_second, retention_mb, kill_every_s = options.nodes, options.seconds, options.rate, options.retention, options.kill_every
    rng = random.Random(options.seed)
    partitions, segment_bytes = 3, retention_mb * MIB // 4
    config = {"retention.bytes": retention_mb * MIB, "segment.bytes": segment_bytes, "file.delete.delay.ms": DELETE_DELAY_MS}
    limit = partitions * (retention_mb * MIB + 4 * segment_bytes) + SETTLE_S * mb_per_second * MIB
    problems: list[str] = []
    with ProcessCluster(directory, nodes) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
        topic = NewTopic(TOPIC, partitions, min(3, nodes), config={name: str(value) for name, value in config.items()})
        admin.create_topics([topic])[TOPIC].result(30)
        load = Load(cluster.bootstrap, partitions, mb_per_second * MIB)
        thread = threading.Thread(target=load.run, daemon=True)
        thread.start()
        start = time.monotonic()
        next_kill, next_report, kills, started = start + kill_every_s, start, 0, start
        samples: list[Sample] = []
        while time.monotonic() < start + seconds:
            sizes = [disk_bytes(node, TOPIC) for node in cluster.nodes.values()]
            if max(sizes) > limit + (JOURNAL_BYTES if time.monotonic() < started + RECOVERY_S else 0):
                problems.append(f"after {time.monotonic() - start:.0f} s: {max(sizes) / MIB:.0f} MiB on disk, the limit is {limit / MIB:.0f}")
            used = [memory_bytes(node) for node in cluster.nodes.values()]
            samples.append(Sample(time.monotonic() - start, sizes, used))
            if time.monotonic() >= next_report:
                next_report += 20
                each = ", ".join(f"{size / MIB:.0f}" for size in used)
                written = sum(map(len, load.acknowledged)) * RECORD_BYTES / MIB
                disk = ", ".join(f"{size / MIB:.0f}" for size in sizes)
                print(f"{time.monotonic() - start:4.0f} s: {written:.0f} MiB acknowledged; on disk {disk} MiB; memory {each} MiB", flush=True)
            if time.monotonic() >= next_kill:
                next_kill += kill_every_s
                kills += 1
                victim = rng.choice(list(cluster.nodes.values())[nodes > 1 :])
                victim.kill()
                victim.start()
                victim.wait_ready()
                started = time.monotonic()
            time.sleep(0.5)
        load.stop.set()
        thread.join()
        wait_until("all nodes", lambda: all(node.running for node in cluster.nodes.values()))
        if options.plot:
            draw(samples, limit, options.plot)
        largest, memory = max(max(sample.disk) for sample in samples), [max(sample.memory) for sample in samples]
        problems += [f"not acknowledged: {error}" for error in load.errors[:5]] + wrong_records(load) + cluster.surprises() + growth(memory)
        print(f"{kills} kills; at most {largest / MIB:.0f} MiB on disk, the limit is {limit / MIB:.0f} MiB")
    for problem in problems:
        print(problem)
    return len(problems)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.retention", description=__doc__)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=240)
    parser.add_argument("--rate", type=int, default=20, help="MiB per second")
    parser.add_argument("--retention", type=int, default=8, help="retention.bytes in MiB")
    parser.add_argument("--kill-every", type=int, default=30, help="seconds")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--plot", type=Path, help="PNG file for disk use and memory over time")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="chronik-retention-") as directory:
        found = run(Path(directory), options)
    return int(found > 0)


if __name__ == "__main__":
    sys.exit(main())
