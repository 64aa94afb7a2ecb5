"""A partition that was added to a topic has the topic's settings, also if its node starts from a checkpoint of the metadata without it."""

import pytest

from tests.unit.shares.bench import Bench

pytestmark = pytest.mark.area("jobs")


def add_and_crash(bench, index):
    """Add the partition, write a record to it, and restart. Returns whether the node has started from metadata without it."""
    process, scheduler = bench.process, bench.cluster.scheduler

    def add(process):
        return process.node.base.controller.create_partitions([("jobs", index + 1, None)], 5_000, False)

    assert not bench.result(lambda done: bench.cluster.administrator.ask(add, done))[0].error
    bench.until(lambda: bench.partition(index=index) and bench.partition(index=index).group.serving)
    bench.produce(index=index)
    process.crash("none")
    process.start()
    while not process.image.topics:
        scheduler.run_until(scheduler.now_us + 10)
    known = len(process.image.topics["jobs"].partitions)
    bench.wait(10_000)
    return index >= known


@pytest.mark.parametrize("settings", [{"retention.ms": "-1"}, {"cleanup.policy": "compact"}], ids=["kept forever", "compacted"])
def test_an_added_partition_keeps_its_records_after_a_restart(settings):
    bench = Bench(topic=settings, broker={"log.retention.ms": "2000", "log.retention.check.interval.ms": "1000"})
    for _ in range(20):  # enough for a checkpoint with the topic
        bench.produce(value=bytes(8_000))
    bench.wait(5_000)
    index = next(index for index in range(1, 10) if add_and_crash(bench, index))  # a checkpoint may come before the crash
    added = bench.partition(index=index)
    assert (added.log_start_offset, added.high_watermark) == (0, 1)
    assert added.config == bench.partition().config
