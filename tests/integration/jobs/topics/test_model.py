"""Seeded steps of users and faults, with real worker processes and three nodes.

Each value that was sent is handled or dead, and none begins before its predecessor with the same key is finished.
"""

import asyncio
import json
import random
import signal
import time
from contextlib import ExitStack

import pytest

import chronik
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow
KEYS, STEPS, WORKERS = 12, 24, 2
SHOP = """
import asyncio, json, os
import chronik

journal = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
postponed = set()

def note(event, job):
    os.write(journal, json.dumps([event, job["key"], job["number"]]).encode() + b"\\n")

@chronik.Topic("jobs", dict).handler(group="workers", concurrency=8, ordered=True, backoff=0.02)
async def work(job, record):
    note("began", job)
    await asyncio.sleep(job["seconds"])
    if record.attempt == 1 and job["plan"] == "fail":
        raise OSError("once")
    if job["plan"] == "retry" and job["number"] not in postponed:
        postponed.add(job["number"])
        raise chronik.Retry(after=0.1)
    note("ended", job)
    if job["plan"] == "reject":
        raise chronik.Reject("as planned")
"""


class Scene:
    def __init__(self, kafka, folder, stack, seed):
        self.kafka = kafka
        self.chance = random.Random(seed)
        self.sent = []
        self.topic = chronik.Topic("jobs", dict, timeout=90)
        self.start_worker = lambda: stack.enter_context(started(folder, kafka.celery_url(), *CHRONIK, "run", "shop"))
        self.workers = [self.start_worker() for _ in range(WORKERS)]

    def send(self):
        jobs = [self._job(len(self.sent) + place) for place in range(self.chance.randrange(1, 40))]
        self.topic.send_many(jobs, key=lambda job: job["key"])
        self.sent += jobs

    def _job(self, number):
        plan = self.chance.choices(["work", "fail", "retry", "reject"], [16, 2, 1, 1])[0]
        return {"number": number, "key": self.chance.randrange(KEYS), "plan": plan, "seconds": self.chance.choice([0, 0, 0.02, 0.3])}

    def replace_worker(self):
        worker = self.workers.pop(self.chance.randrange(WORKERS))
        worker.send_signal(self.chance.choice([signal.SIGKILL, signal.SIGTERM]))
        self.workers.append(self.start_worker())

    def restart_node(self):
        self.kafka.kill(self.chance.randrange(1, 4))
        self.send()
        self.kafka.restart()

    def restart_all(self):
        self.kafka.restart()

    def rest(self):
        time.sleep(1.5)


def test_attempts_hold_where_one_node_has_a_lower_default(tmp_path):
    done = []

    async def handle_all():
        async with chronik.running(work):
            await asyncio.to_thread(wait_until, "all jobs", lambda: len(done) == 30)

    cluster = ProcessCluster(tmp_path, 3, {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1", "CHRONIK_KAFKA__NUM_PARTITIONS": "6"})
    cluster.nodes[3].environment = cluster.nodes[3].environment | {"CHRONIK_KAFKA__GROUP_SHARE_DELIVERY_COUNT_LIMIT": "2"}
    with cluster:
        jobs = chronik.Topic("jobs", int, url=cluster.bootstrap)

        @jobs.handler(group="workers", attempts=4, backoff=0, ordered=True)
        def work(job, record):
            if record.attempt < 4:
                raise OSError
            done.append(job)

        jobs.send_many(range(30), key=str)
        asyncio.run(handle_all())
        assert sorted(done) == list(range(30)) and not list(chronik.Topic("dlq.workers", int, url=cluster.bootstrap).read())


@pytest.mark.parametrize("seed", [1, 2])
def test_each_value_is_handled_or_dead_in_the_order_of_its_key(kafka_cluster, tmp_path, seed):
    (tmp_path / "shop.py").write_text(SHOP)
    kafka_cluster.create_topic("jobs", 3)
    with ExitStack() as stack:
        scene = Scene(kafka_cluster, tmp_path, stack, seed)
        steps = [scene.replace_worker] * 6 + [scene.restart_node] * 3 + [scene.restart_all]
        steps += [scene.rest] * (STEPS - len(steps))
        scene.chance.shuffle(steps)
        for step in steps:
            scene.send()
            time.sleep(scene.chance.random() / 3)
            step()
        kafka_cluster.wait_for(lambda: kafka_cluster.lag("workers") == 0, 200)
        assert [worker.poll() for worker in scene.workers] == [None] * WORKERS
    assert sorted((one.value for one in scene.topic.read()), key=lambda job: job["number"]) == scene.sent
    dead = {one.value["number"] for one in chronik.Topic("dlq.workers", dict).read()}
    assert dead == {job["number"] for job in scene.sent if job["plan"] == "reject"}
    expected = {key: [job["number"] for job in scene.sent if job["key"] == key] for key in range(KEYS)}
    ended = set()
    for event, key, number in map(json.loads, (tmp_path / "journal").read_text().splitlines()):
        place = expected[key].index(number)
        if event == "began":
            assert place == 0 or expected[key][place - 1] in ended, f"{number} began before its predecessor had ended"
            assert not ended.intersection(expected[key][place + 1 :]), f"{number} began again after its successor"
        else:
            ended.add(number)
    assert ended == {job["number"] for job in scene.sent}
