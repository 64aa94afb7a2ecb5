"""The rule by which our writers refuse old records, against the broker's own retention."""

import random

import pytest

from broker.partition.config import TopicConfig
from broker.partition.retention import expired
from chronik._jobs.expiry import CHECK_INTERVAL_MS, Exposure, age_limit
from chronik._kafka.pause import RETENTION_PAUSE
from wal.api import SegmentSummary

DAY_MS = 86_400_000
NOW_MS = 1000 * DAY_MS
KAFKA = {"cleanup.policy": "delete", "retention.ms": str(7 * DAY_MS), "segment.ms": str(7 * DAY_MS), "segment.bytes": "1000"}
CHRONIK = KAFKA | {"share.group.id": ""}


@pytest.mark.parametrize("setting", [{"retention.ms": "-1"}, {"cleanup.policy": "compact"}, {"message.timestamp.type": "LogAppendTime"}])
def test_some_topics_have_no_limit(setting):
    assert age_limit(CHRONIK | setting, NOW_MS) is None
    assert age_limit(CHRONIK | {"cleanup.policy": "compact,delete"}, NOW_MS) is not None


@pytest.mark.parametrize(("settings", "is_exposed"), [(KAFKA, True), (CHRONIK, False)])
def test_only_kafka_ends_a_segment_by_the_timestamps_of_its_records(settings, is_exposed):
    exposure = Exposure(age_limit(settings, NOW_MS), ())
    exposure.add(0, NOW_MS - 30 * DAY_MS, 1)
    exposure.add(0, NOW_MS, 1)
    assert (exposure.exposed is not None) == is_exposed


def loses_records(settings, records):
    """Whether the next check deletes anything of a new partition with these (timestamp, size)."""
    segments = [[]]
    for record in records:
        if sum(size for _, size in segments[-1]) + record[1] > int(settings["segment.bytes"]):
            segments.append([])
        segments[-1].append(record)
    summaries = [
        SegmentSummary(**dict.fromkeys(SegmentSummary._fields, 0))._replace(end_offset=end, max_timestamp=max(one)[0])
        for end, one in enumerate(filter(None, segments), 1)
    ]
    return expired(summaries, 0, len(summaries), TopicConfig.parse(settings), NOW_MS + CHECK_INTERVAL_MS) is not None


def test_records_are_exposed_exactly_if_the_next_check_deletes_some():
    outcomes = set()
    for seed in range(1000):
        chance = random.Random(seed)
        pause = sorted(NOW_MS - chance.randrange(12 * DAY_MS) for _ in range(2))
        settings = CHRONIK | {RETENTION_PAUSE: chance.choice(["", f"0-{pause[1]}", f"{pause[0]}-{pause[1]}"])}
        records = [(chance.randrange(2), NOW_MS - chance.randrange(20 * DAY_MS), chance.randrange(1, 600)) for _ in range(chance.randrange(9))]
        exposure = Exposure(age_limit(settings, NOW_MS), ())
        for record in records:
            exposure.add(*record)
        is_lost = any(loses_records(settings, [record[1:] for record in records if record[0] == number]) for number in range(2))
        assert (exposure.exposed is not None) == is_lost, seed
        outcomes.add(is_lost)
    assert outcomes == {True, False}
