"""Ten times as many transactional ids as fit a node with the smallest memory budget. Its memory must stay level, and no record may be lost.

`with_flink` runs the recipe of the guide, with ids so long that few fit. `with_light_sink` has ids of ordinary length.
"""

import json
import re
import time
from contextlib import ExitStack, closing

from confluent_kafka import Producer

from broker.coordinator.runtime.coordinators import NEW_NAMES_SHARE
from tests.conformance.applications import programs
from tests.conformance.applications.light_sink import LightSink
from tests.conformance.applications.traffic import Flow, Tally, topic_writer
from tests.support.processes import ProcessCluster, wait_until

BUDGET_BYTES = 128 << 20
LAPS = 10
GROWTH_MAX = 1.1
"""Of the node's memory in the last three laps, against the three before."""
LONG_PREFIX = "\N{SQUARED NEW}" + "x" * 8_000
"""Its first character makes each of the others take four bytes of the node's memory."""
FLINK_SUBTASKS = 9
LIGHT_SUBTASKS, BUSY_SUBTASKS = 256, 64
"""Half-way, the output's partition also reaches its limit of producers, since each id is a new producer."""
PART = '{part="state machine of transactions"}'


class Laps:
    """A lap is as many ids as fit. `peaks_mib`: the node's largest resident memory in each."""

    def __init__(self, node, laps):
        self._node = node
        self._laps = laps
        self._next_look_s = 0.0
        self.ids_that_fit = 0
        self.peaks_mib = {}

    def _metric(self, name):
        return float(re.search(rf"^{re.escape(name)} (\S+)$", self._node.get("/metrics")[1], re.MULTILINE)[1])

    def measure_limit(self, ids):
        """From the memory of the first `ids` ids."""
        limit_bytes = NEW_NAMES_SHARE * self._metric(f"chronik_memory_part_limit_bytes{PART}")
        self.ids_that_fit = round(ids * limit_bytes / self._metric(f"chronik_memory_part_bytes{PART}"))

    def are_over(self, ids):
        lap = ids // self.ids_that_fit
        if lap >= self._laps:
            return True
        if time.monotonic() >= self._next_look_s:
            self._next_look_s = time.monotonic() + 2
            if lap not in self.peaks_mib:
                print(f"  lap {lap + 1} of {self.ids_that_fit:,} ids; MiB so far: {list(self.peaks_mib.values())}", flush=True)
            self.peaks_mib[lap] = max(self.peaks_mib.get(lap, 0), int(self._metric("process_resident_memory_bytes")) >> 20)
        return False

    def verdict(self, ids):
        peaks = list(self.peaks_mib.values())
        text = f"{ids:,} ids where {self.ids_that_fit:,} fit; MiB in each lap: {peaks}"
        assert max(peaks[-3:]) <= GROWTH_MAX * max(peaks[-6:-3], default=max(peaks)), f"the memory grows: {text}"
        return text


class Bystander:
    """An application with one fixed id, which stays idle for the whole run."""

    def __init__(self, cluster):
        self._producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "billing", "log_level": 0})
        self._producer.init_transactions(programs.PATIENCE_S)

    def commit(self):
        self._producer.begin_transaction()
        self._producer.produce("invoices", b"paid")
        self._producer.commit_transaction(programs.PATIENCE_S)


def _small_node(folder):
    """With few coordinators, which write more ids at once. Together they have the same limit."""
    settings = {"CHRONIK_KAFKA__QUEUED_MAX_REQUEST_BYTES": str(BUDGET_BYTES), "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "3"}
    return ProcessCluster(folder, 1, settings, forked=False)


def with_light_sink(folder):
    with _small_node(folder) as cluster, closing(LightSink(cluster.nodes[1], "orders-enrichment", LIGHT_SUBTASKS)) as sink:
        programs.create_topics(cluster)
        bystander, laps = Bystander(cluster), Laps(cluster.nodes[1], LAPS)
        for _ in range(5):
            sink.checkpoint("shouts", BUSY_SUBTASKS)
        laps.measure_limit(sink.ids)
        while not laps.are_over(sink.ids):
            sink.checkpoint("shouts", BUSY_SUBTASKS)
        bystander.commit()
        with closing(Tally(cluster.bootstrap, "shouts", "WORD")) as tally:
            wait_until("all records", lambda: tally.has(sink.written), programs.PATIENCE_S)
            assert not cluster.surprises(), cluster.surprises()
            return f"{laps.verdict(sink.ids)}; {tally.verdict(sink.written, exactly_once=True)}"


def _last_checkpoint(folder):
    """Its number and its folder."""
    found = [(int(path.parent.name.removeprefix("chk-")), path.parent) for path in folder.glob("checkpoints/*/chk-*/_metadata")]
    return max(found, default=(0, None))


def _quick(recipe, cluster, flags=""):
    replacements = {
        "127.0.0.1:9092": cluster.bootstrap,
        'Prefix("shout")': f"Prefix({json.dumps(f'{LONG_PREFIX}-job1')})",
        "interval 1s": f"interval 150ms --parallelism.default {FLINK_SUBTASKS} {flags}",
    }
    return recipe.with_texts(replacements)


def with_flink(recipe, folder):
    """After the laps, Flink is killed. Another job, whose ids differ only in a number, fills the node twice. Then Flink continues."""
    installed, home = programs.install(recipe), folder / "application"
    with ExitStack() as stack:
        cluster = stack.enter_context(_small_node(folder))
        programs.create_topics(cluster)
        bystander, laps = Bystander(cluster), Laps(cluster.nodes[1], LAPS)
        other_job = stack.enter_context(closing(LightSink(cluster.nodes[1], f"{LONG_PREFIX}-job2", FLINK_SUBTASKS)))
        other_job.checkpoint()
        laps.measure_limit(other_job.ids)
        flow = Flow(topic_writer(cluster.bootstrap), words_at_once=12, pause_s=0.1)
        tally = stack.enter_context(closing(Tally(cluster.bootstrap, "shouts", "WORD")))

        def flink_ids():
            return FLINK_SUBTASKS * _last_checkpoint(home)[0]

        with programs.running(_quick(recipe, cluster), installed, home) as flink, flow.flowing():
            flink.wait_until("all laps", lambda: laps.are_over(flink_ids()), LAPS * programs.PATIENCE_S)
            flink.kill()
        memory = laps.verdict(flink_ids())
        while other_job.ids < 2 * laps.ids_that_fit:
            other_job.checkpoint()
        bystander.commit()
        flow.step()
        resumed = _quick(recipe, cluster, f"--restart-strategy.type none --execution.state-recovery.path {_last_checkpoint(home)[1]}")
        with programs.running(resumed, installed, home) as flink:
            flink.wait_until("all records after the restart", lambda: tally.has(flow.written))
        assert not cluster.surprises(), cluster.surprises()
        return f"{memory}; {tally.verdict(flow.written, exactly_once=True)}"
