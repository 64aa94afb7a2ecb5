"""The recorded content that 0.5.0 added: values of `chronik.Topic`, an outbox, a position, an export, and a topic that a restore has replaced."""

import json
import os
import sqlite3
import subprocess
import sys
import tomllib
import urllib.request
from contextlib import closing, contextmanager
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from tests.integration.support.clients import make_topic, produce, producer_of
from tests.releases.additions import FOREVER, ctl
from tests.releases.additions_0_4 import values_of
from tests.releases.names import fields
from tests.support.processes import free_ports, wait_until

REGISTRY_PORT = "CHRONIK_SCHEMA_REGISTRY_PORT"
MEMOS = [b"right", b"wrong"]


def add_registry(cluster):
    cluster.nodes[1].environment[REGISTRY_PORT] = str(free_ports(1)[0])


class Shop:
    """Runs `shop.py` and the commands of one version on a cluster. `folder` has the application's files."""

    script = Path(__file__).with_name("shop.py")

    def __init__(self, cluster, sources, folder):
        self.folder = folder
        self._scripts = tomllib.loads((sources / "pyproject.toml").read_text())["project"]["scripts"]
        self._registry = f"http://127.0.0.1:{cluster.nodes[1].environment[REGISTRY_PORT]}"
        self._environment = {
            **os.environ,
            "PYTHONPATH": str(sources),
            "CHRONIK_URL": cluster.bootstrap,
            "CHRONIK_REGISTRY_URL": self._registry,
            "CHRONIK_OUTBOX_URL": "sqlite:///shop.db",
            "CHRONIKCTL_BOOTSTRAP_SERVERS": cluster.bootstrap,
            "CHRONIKCTL_ADMIN": f"127.0.0.1:{cluster.nodes[1].admin}",
        }
        wait_until("the registry", lambda: self.ask_registry("/config"))

    def ask_registry(self, path):
        return json.loads(text_at(self._registry + path))

    def step(self, *words):
        return json.loads(self._output([sys.executable, "-P", self.script, *words]))

    def run(self, line, code=0):
        return self._output(self._command(line), code)

    def execute(self, statement):
        with closing(sqlite3.connect(self.folder / "shop.db", timeout=60)) as connection, connection:
            return connection.execute(statement).fetchall()

    def wait_relayed(self):
        wait_until("the relay", lambda: not self.execute("select id from chronik_outbox where error is null"))

    @contextmanager
    def relaying(self):
        """Yields the URL of the relay's metrics, and kills it in the end."""
        (port,) = free_ports(1)
        with subprocess.Popen(self._command(f"chronik outbox --metrics {port}"), cwd=self.folder, env=self._environment) as relay:
            try:
                yield f"http://127.0.0.1:{port}/metrics"
            finally:
                relay.kill()

    def outbox_names(self, metrics_url):
        """Needs a relay at work, and a row that is set aside."""
        status = json.loads(self.run("chronik outbox status --json", code=1))
        metrics = text_string_to_metric_families(text_at(metrics_url))
        return {*fields("status", status), *(f"metric {one.name} {one.type}" for one in metrics)}

    def export(self):
        return json.loads(self.run("kraft-ctl export sales --delta lake --format json --timeout 60"))

    def _command(self, line):
        name, *words = line.split()
        module, function = self._scripts[name].split(":")
        return [sys.executable, "-P", "-c", f"import sys, {module}; sys.exit({module}.{function}())", *words]

    def _output(self, command, code=0):
        done = subprocess.run(command, cwd=self.folder, env=self._environment, capture_output=True, text=True, timeout=300, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout


def text_at(url):
    with urllib.request.urlopen(url, timeout=60) as answer:
        return answer.read().decode()


def write(cluster, sources, folder):
    folder.mkdir()
    shop = Shop(cluster, sources, folder)
    shop.step("write")
    ctl(cluster, "config set topic sales retention.ms=-1")  # the recordings get old
    (folder / "export.json").write_text(json.dumps(shop.export()))
    write_outbox(cluster, shop)
    write_replaced_topic(cluster)


def write_outbox(cluster, shop):
    """Leaves a refused row, one that it holds back, one that is sent but not deleted, and one that waits."""
    (shop.folder / "postgresql.sql").write_text(shop.run("chronik outbox sql"))
    shop.step("insert_receipt", "refused", "bob")
    shop.execute("update chronik_outbox set headers = 'no JSON'")
    shop.step("insert_receipt", "held", "bob")
    with shop.relaying() as metrics_url:
        shop.wait_relayed()
        (shop.folder / "outbox.names").write_text("\n".join(sorted(shop.outbox_names(metrics_url))))
        shop.execute("create trigger stuck before delete on chronik_outbox begin select raise(abort, 'the round must not end'); end")
        shop.step("insert_receipt", "sent", "ada")
        wait_until("the row in its topic", lambda: values_of(cluster, "receipts"))
    shop.execute("drop trigger stuck")
    shop.step("insert_receipt", "waiting", "ada")


def write_replaced_topic(cluster):
    """Afterwards `memos` has the first record, and `memos-replaced` has both."""
    make_topic(cluster, "memos", settings=FOREVER)
    produce(producer_of(cluster), "memos", MEMOS[:1])
    time_ms = json.loads(ctl(cluster, "backup now --format json"))["time_ms"]
    produce(producer_of(cluster), "memos", MEMOS[1:])
    ctl(cluster, f"backup restore memos --at {time_ms} --replace --yes")
