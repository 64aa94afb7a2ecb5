"""Runs the guides for backups, restores and mirrors on real nodes."""

import json
import re
import shlex
import shutil

import pytest

from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.conformance.mirror import chronik
from tests.integration.support.buckets import GROUPS
from tests.integration.support.commands import ctl
from tests.integration.support.pages import Runner
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT, ProcessCluster, wait_until

pytestmark = pytest.mark.slow

DOCS = ROOT / "docs"
URL = "s3://backups/production"
DROP_IN = "/etc/systemd/system/chronik.service.d/restore.conf"


@pytest.fixture
def rewrite(request):
    return request.config.getoption("--rewrite-golden", default=False)


def write_orders(cluster, count):
    ctl(cluster, "produce orders --timeout 60", "espresso\n" * count)


def count_orders(cluster):
    return len(ctl(cluster, "consume orders --timeout 60").splitlines())


class BackupRunner(Runner):
    """Uses the test's bucket and time, and stands in for systemd: the node gets the flags of the page's drop-in file while that exists."""

    def __init__(self, cluster, folder, url, rewrite):
        scenes = {
            "more orders arrive": lambda _: write_orders(cluster, 50),
            "all disks are lost": self._lose_disks,
            "the cluster has all orders after a restart": self._restart,
        }
        super().__init__(cluster, folder, scenes, rewrite)
        self._url = url
        self._drop_in = folder / "restore.conf"
        self.saved_ms = 0

    def _lose_disks(self, _):
        ctl(self.cluster, "backup now")
        self._node.kill()
        shutil.rmtree(self._node.directory / "data")
        self._drop_in.write_text(re.search(r"```ini\n(.*?)```", (DOCS / "operations" / "restore.md").read_text(), re.DOTALL)[1])

    def _reload(self):
        self._node.flags = []
        if self._drop_in.exists():
            program, command, *flags = shlex.split(self._drop_in.read_text().rpartition("ExecStart=")[2].replace(URL, self._url))
            assert (program, command) == ("/opt/chronik/bin/chronik", "start")
            self._node.flags = flags

    def _restart(self, _):
        assert self._node.flags == []
        self._node.terminate()
        self.cluster.start()
        assert count_orders(self.cluster) == 1050

    def _step(self, step):
        if step != "$ systemctl daemon-reload\n":
            return super()._step(step)
        self._reload()
        return step

    def _environment(self):
        return super()._environment() | {"TZ": "UTC"}

    def _as_run(self, command):
        return super()._as_run(command).replace("2026-03-02T09:30", str(self.saved_ms)).replace(DROP_IN, str(self._drop_in))

    def _as_documented(self, text):
        return super()._as_documented(text).replace(self._url, URL)


def test_the_guides_to_backups_and_restores(tmp_path, rewrite):
    url = f"file://{tmp_path}/bucket"
    with ProcessCluster(tmp_path / "nodes", 1, GROUPS | {"CHRONIK_REMOTE_URL": url, "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h"}) as cluster:
        wait_until("the first backup", lambda: "complete" in ctl(cluster, "remote status"))
        ctl(cluster, "topic create orders --partitions 1")
        write_orders(cluster, 1000)
        (tmp_path / "pages").mkdir()
        runner = BackupRunner(cluster, tmp_path / "pages", url, rewrite)
        runner.run(DOCS / "operations" / "backup.md")
        runner.saved_ms = json.loads(ctl(cluster, "backup list --format json"))["backups"][-1]["time_ms"]
        runner.run(DOCS / "operations" / "restore.md")


class MirrorRunner(Runner):
    """Knows the source as `old1:9092`."""

    def __init__(self, source, target, folder, scenes, rewrite):
        super().__init__(target, folder, scenes, rewrite)
        self._source = source

    def _addresses(self):
        return [*super()._addresses(), ("old1:9092", self._source.bootstrap)]


@pytest.mark.parametrize("page", ["guides/mirrors.md", "operations/move-to-another-cluster.md"])
def test_the_guides_to_mirrors(tmp_path, rewrite, page):
    with chronik(tmp_path / "old", 1) as source, chronik(tmp_path / "new", 1) as target:
        ctl(source, "topic create orders --partitions 1")
        write_orders(source, 1000)
        with Client(parse_servers(source.bootstrap), WAIT_S) as old:
            share_groups.reset(old, "billing", {("orders", 0): 880})
        scenes = {"more orders arrive": lambda _: write_orders(target, 50)}
        MirrorRunner(source, target, tmp_path, scenes, rewrite).run(DOCS / page)
        assert count_orders(source) == count_orders(target) >= 1000
