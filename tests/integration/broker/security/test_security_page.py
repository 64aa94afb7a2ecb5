"""Runs docs/guides/security.md: from nothing to a secured cluster of three nodes."""

import re
import subprocess

import pytest

from tests.integration.support.pages import Runner
from tests.support.processes import ROOT, ProcessCluster

PAGE = ROOT / "docs/guides/security.md"


class Machines(Runner):
    """Each node's directory stands for its machine. Commands get no addresses but those on the page."""

    def __init__(self, cluster, folder, rewrite):
        super().__init__(cluster, folder, {"install and start": self._install}, rewrite)
        self._exported = {}
        self._program("sudo", f'CHRONIKCTL_ADMIN=127.0.0.1:{cluster.nodes[1].admin} exec "$@"')

    def _install(self, _):
        """Ids, ports and the data directory come from the environment."""
        text = re.search(r"```toml\n(.*?)```", PAGE.read_text(), re.DOTALL)[1]
        for number, node in self.cluster.nodes.items():
            node.directory.mkdir()
            own = text.replace("/etc/chronik/tls", f"{self._folder}/certificates/nodes/node{number}")
            (node.directory / "chronik.toml").write_text(own.replace("/var/lib/chronik", str(node.directory)))
            node.environment["CHRONIK_CONFIG"] = str(node.directory / "chronik.toml")
        self.cluster.start()

    def _step(self, step):
        if exported := re.fullmatch(r"\$ export (\w+)=(.*)\n", step):
            self._exported[exported[1]] = subprocess.check_output(["bash", "-c", f"printf %s {exported[2]}"], cwd=self._folder, text=True)
            return step
        return super()._step(step)

    def _environment(self):
        found = super()._environment() | self._exported
        del found["CHRONIKCTL_ADMIN"], found["CHRONIKCTL_BOOTSTRAP_SERVERS"]
        return found


@pytest.mark.slow
def test_the_page_secures_a_cluster(tmp_path, request):
    cluster = ProcessCluster(tmp_path)
    try:
        Machines(cluster, tmp_path, request.config.getoption("--rewrite-golden")).run(PAGE)
    finally:
        cluster.stop()
    assert cluster.surprises() == []
