"""A handler works while its node goes from 0.5.0 to this version, back, and forward for good."""

import asyncio

import pytest

import chronik
from chronik._cluster import redirection
from tests.integration.support.older import older_version
from tests.releases.additions import ctl
from tests.support.conditions import until
from tests.support.processes import ProcessCluster

pytestmark = pytest.mark.area("upgrades")


@pytest.mark.slow
async def test_no_value_is_given_up_early_and_attempts_count_after_finalize(tmp_path, monkeypatch):
    monkeypatch.setattr(redirection, "active", [])  # a shared broker may run
    released = older_version(tmp_path / "older", "07f031b9")
    cluster = ProcessCluster(tmp_path, 1, {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1"})
    node = cluster.nodes[1]
    node.program = released
    jobs = chronik.Topic("jobs", str, url=cluster.bootstrap)
    calls = []

    @jobs.handler(group="workers", attempts=15, backoff=0.02, max_backoff=0.02, ordered=True)
    async def work(job, record):
        calls.append((job, record.attempt))
        if job == "failing":
            raise OSError

    with cluster:
        jobs.send_many(["failing", "next"], key="ada")
        async with chronik.running(work):
            for program in (chronik.program(), released, chronik.program()):
                calls.clear()
                await until(lambda: len(calls) >= 20)
                assert calls[-1] == ("failing", 10)
                assert node.terminate() == 0
                node.program = program
                cluster.start()
            await asyncio.to_thread(ctl, cluster, "upgrade finalize --yes")
            await until(lambda: calls[-1] == ("next", 1))
        assert calls[-2] == ("failing", 15)
        assert cluster.surprises() == []
