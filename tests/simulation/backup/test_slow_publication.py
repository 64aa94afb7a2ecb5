"""A tiered topic is deleted for good while the first backup that has it is on its way to the bucket."""

import asyncio

from broker.backup.archive import Archive
from broker.backup.rounds import Rounds
from tests.simulation.backup.backup import LIMITS
from tests.simulation.backup.cluster import BucketCluster
from tests.simulation.backup.tiering import TIERED


class SlowPublication(BucketCluster):
    """`stage`: "before" the first backup, while it is "uploading" or "publishing", or "after" its delay."""

    def __init__(self):
        super().__init__(0, "play", spare=False, failure_rate=0, limits=LIMITS, backup_interval_ms=1_000)
        self.stage = "before"

    async def wait_during(self, stage):
        while self.stage == stage:
            await asyncio.sleep(0.1)

    def play(self):
        topic = self._image().topics["remade"]
        folder = topic.topic_id.hex()
        self._configure({"remade": TIERED})
        self._wait("tiered objects", lambda: self._objects_in(folder))
        self._pass(1)
        self.stage = "uploading"
        self._wait("the publication", lambda: self.stage == "publishing")
        self.cluster.administrator.delete("remade", self.cluster.forget("remade"), lambda: None)
        self._wait("the deletion", lambda: topic.topic_id not in self._image().topics_by_id)
        self._pass(8)
        self.stage = "after"
        archive = Archive(self.bucket.without_faults())
        self._wait("the backup", archive.backups)
        needed = {span.name for span in archive.manifest(1).chains[topic.partitions[0].group_id].spans}
        assert needed and needed <= self._objects_in(folder)
        self._wait("the deletion of the objects", lambda: not self._objects_in(folder))

    def _objects_in(self, folder):
        return {name for name in self.bucket.objects if f"/{folder}/" in name}


def test_tiered_objects_outlast_the_publication_of_a_backup_that_points_to_them(monkeypatch):
    scene = SlowPublication()
    run, publish = Rounds.run, Rounds._publish

    async def run_later(rounds, requested=False):
        await scene.wait_during("before")
        await run(rounds, requested)

    async def publish_slowly(rounds, manifest):
        if scene.stage == "uploading":
            scene.stage = "publishing"
        await scene.wait_during("publishing")
        await publish(rounds, manifest)

    monkeypatch.setattr(Rounds, "run", run_later)
    monkeypatch.setattr(Rounds, "_publish", publish_slowly)
    scene.run()
