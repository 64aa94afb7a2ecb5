"""The recorded content that 0.6.0 added.

It has open and closed dead letters, failed and cancelled jobs, ids of handled values, limits of groups, schedules, thinned logs, and a topic
whose restore has kept the later records.
"""

import json
import subprocess
from contextlib import closing
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from tests.integration.support.clients import make_topic, produce, producer_of
from tests.releases.additions import FOREVER, TIERED, ctl, tiers_of
from tests.releases.additions_0_5 import Shop, text_at
from tests.releases.names import fields
from tests.releases.stored import consumer_of, records_of
from tests.support.processes import free_ports, wait_until

STATES = ("dead", "retrying", "delayed", "waiting")
THINNED_TOPICS = {"reminders": "reminders", "reminders-tiered": "tiered_reminders"}
"""The value is the topic's name in `warehouse.py`."""
REMINDERS = ("delayed:1", "a", "b", "c", "delayed:2", "d", "e")
KEPT_REMINDERS = [(0, b"delayed:1"), (4, b"delayed:2")]
KEPT_NOTES = [(0, b"saved"), (1, b"later")]


class Warehouse(Shop):
    """Runs `warehouse.py` and the commands of one version on a cluster."""

    script = Path(__file__).with_name("warehouse.py")

    def ask(self, line):
        return json.loads(self.run(f"chronik {line} --format json --timeout 60"))

    def jobs(self, state):
        return self.ask(f"jobs shipping --{state}")["jobs"]

    def job_names(self):
        """The fields in the output about jobs. It needs a job in each of `STATES`."""
        lines = ("jobs shipping", "group describe shipping", *(f"jobs shipping --{state}" for state in STATES))
        return {name for line in lines for name in fields(f"{line}: ", self.ask(line))}

    def worker_names(self):
        """The metrics of a process that runs a handler."""
        (port,) = free_ports(1)
        command = self._command(f"chronik run warehouse:remind --port {port}")
        with subprocess.Popen(command, cwd=self.script.parent, env=self._environment) as worker:
            try:
                wait_until("the worker", lambda: text_at(f"http://127.0.0.1:{port}/health"))
                metrics = list(text_string_to_metric_families(text_at(f"http://127.0.0.1:{port}/metrics")))
            finally:
                worker.terminate()
        labels = {f"metric {one.name} label {label}" for one in metrics for sample in one.samples for label in sample.labels}
        return labels | {f"metric {one.name} {one.type}" for one in metrics}


def records_in(cluster, topic):
    with closing(consumer_of(cluster)) as consumer:
        return records_of(consumer, [(topic, 0)])


def offsets_and_values(cluster, topic):
    return [(one.offset(), one.value()) for one in records_in(cluster, topic)]


def schedule_states(cluster, name):
    return [json.loads(dict(one.headers())["chronik.schedule"]) for one in records_in(cluster, f"schedule.{name}")]


def write(cluster, sources, folder):
    folder.mkdir()
    warehouse = Warehouse(cluster, sources, folder)
    for topic in ("parcels", "deliveries", "labels", "reminders", "notes"):
        make_topic(cluster, topic, settings=FOREVER)  # the recordings get old
    make_topic(cluster, "reminders-tiered", settings={**TIERED, "segment.ms": "500"})
    write_jobs(cluster, warehouse)
    write_limits(warehouse)
    write_schedules(cluster, warehouse)
    write_thinned_logs(cluster, warehouse)
    write_kept_records(cluster)
    (folder / "names").write_text("\n".join(sorted(warehouse.job_names() | warehouse.worker_names())))


def write_jobs(cluster, warehouse):
    """Leaves a job in each of `STATES`. The id of `foreign` is a hash, because its record has no header."""
    failing = ("open", "resent", "resent-later", "discarded", "retrying")
    warehouse.step("send_parcel_with_id")
    warehouse.step("send", "parcels", *failing, "delayed", "delayed-cancelled")
    producer = producer_of(cluster)
    producer.produce("parcels", "foreign", "foreign")
    assert producer.flush(60) == 0
    warehouse.step("handle", "ship", "7", "foreign", *failing)
    wait_until("the dead letters", lambda: len(warehouse.jobs("dead")) == 5)
    warehouse.run("chronik jobs shipping resend --key resent --yes")
    warehouse.step("handle", "ship", "1")
    warehouse.run("chronik jobs shipping resend --key resent-later --yes")
    warehouse.run("chronik jobs shipping discard --key discarded --yes")
    warehouse.run("chronik jobs shipping cancel --key delayed-cancelled --yes")


def write_limits(warehouse):
    """Two deliveries wait for an operator's rate, and two labels of one key in a paused group."""
    warehouse.step("send", "deliveries", "first")
    warehouse.step("handle", "deliver", "1")
    warehouse.run("chronik config set group couriers share.rate.limit=deliveries:1/d")
    warehouse.step("send", "deliveries", "second", "third")
    warehouse.step("send", "labels", "box:1", "box:2")
    assert warehouse.step("handle", "print_label", "1") == ["box:2"]
    warehouse.run("chronik group pause printing")
    warehouse.step("send", "labels", "box:3", "box:4")


def write_schedules(cluster, warehouse):
    """The last run of `stock` is unfinished, and that of `report` is finished."""
    warehouse.step("handle", "count_stock", "1")
    warehouse.step("handle", "count_stock", "1", "stock")
    warehouse.step("handle", "report", "1")
    states = {name: schedule_states(cluster, name) for name in ("stock", "report")}
    (warehouse.folder / "schedules.json").write_text(json.dumps(states))


def write_thinned_logs(cluster, warehouse):
    """Retention is off again in the end, so that no later version can make the same gaps."""
    for name in THINNED_TOPICS.values():
        warehouse.step("send", name, *REMINDERS)
    warehouse.step("handle", "remind", "5")
    warehouse.step("handle", "remind_from_tiers", "5")
    wait_until("the upload", lambda: [one for one in tiers_of(cluster, "reminders-tiered") if one["local_start_offset"] == len(REMINDERS)])
    for topic in THINNED_TOPICS:
        ctl(cluster, f"config set topic {topic} retention.ms=1000")
        wait_until("the thinning", lambda topic=topic: offsets_and_values(cluster, topic) == KEPT_REMINDERS)
        ctl(cluster, f"config set topic {topic} retention.ms=-1")
    wait_until("all replicas", lambda: all("reminders-0: thinned" in node.log.read_text() for node in cluster.nodes.values()))


def write_kept_records(cluster):
    produce(producer_of(cluster), "notes", [b"saved"])
    time_ms = json.loads(ctl(cluster, "backup now --format json"))["time_ms"]
    produce(producer_of(cluster), "notes", [b"later"])
    ctl(cluster, f"backup restore notes --at {time_ms} --replace --keep-later --yes")
