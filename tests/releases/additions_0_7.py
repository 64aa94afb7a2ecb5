"""The recorded content that 0.7.0 added: the whole position of a queue after a restore and a replay, a burst, and kept failures."""

import json
from pathlib import Path

from tests.integration.support.clients import make_topic
from tests.releases.additions import FOREVER, ctl
from tests.releases.additions_0_6 import Warehouse
from tests.support.processes import wait_until

PALLETS = ("delayed", "done", "broken-open", "broken-discarded", "done-too", "replayed")
QUICK_RATE = "pallets:100/s"
"""A new coordinator has no tokens, so the handler's own rate would let a test wait."""


class Depot(Warehouse):
    """Runs `depot.py` and the commands of one version on a cluster."""

    script = Path(__file__).with_name("depot.py")

    def keys(self, state):
        return sorted(one["key"] for one in self.ask(f"jobs loading --{state}")["jobs"])


def write(cluster, sources, folder):
    """Leaves a delayed job and an open letter before finished jobs, and one finished job that waits for its replay."""
    folder.mkdir()
    depot = Depot(cluster, sources, folder)
    make_topic(cluster, "pallets", settings=FOREVER)
    depot.run(f"chronik config set group loading share.rate.limit={QUICK_RATE} share.keep.failed.enable=true")
    depot.step("send", *PALLETS)
    depot.step("handle", "5")
    wait_until("the dead letters", lambda: len(depot.keys("dead")) == 2)
    depot.run("chronik jobs loading discard --key broken-discarded --yes")
    time_ms = json.loads(ctl(cluster, "backup now --format json"))["time_ms"]
    ctl(cluster, f"backup restore pallets --at {time_ms} --replace --yes")
    depot.run("chronik topic delete pallets-replaced --yes")
    depot.run(f"chronik group reset loading --to-offset {PALLETS.index('replayed')} --keep-unfinished")
    assert [depot.keys(state) for state in ("delayed", "dead", "waiting")] == [["delayed"], ["broken-open"], ["replayed"]]
