"""The plan of a restore, for the examples of docs/internals/restores.md. The backup has the offsets 0 to 4 of one partition."""

from dataclasses import replace

import msgspec
import pytest

from broker.backup.archive import Chain, Manifest, Piece
from broker.backup.saved.positions import Committed, SavedGroup
from broker.backup.saved.topics import SavedCluster
from broker.metadata.builder import topic_image
from broker.metadata.levels import FEATURE_LEVEL
from broker.metadata.records import PartitionSpec, Seam, TopicCreated
from broker.refused import Refused
from broker.restores.cluster.replaced import Chunk
from broker.restores.groups.translating import carried_over, translations_of
from broker.restores.plan.facts import Bounds, Facts
from broker.restores.plan.plan import plan_restore
from broker.restores.plan.request import RestoreRequest, completed
from broker.settings import broker_settings
from tests.unit.metadata.clusters import cluster

SAVED_ID = b"s" * 16
OTHER_ID = b"o" * 16
RESTORED_ID = b"r" * 16
NOW_MS = 2_000
PLACE = ("orders", 0)
ALIGNED = (SAVED_ID, Bounds(2, 8))
SHIFTED = (OTHER_ID, Bounds(0, 3))


def image_with(topic_id):
    topic = topic_image(TopicCreated("orders", topic_id, (PartitionSpec((1, 2, 3)),), {}))
    return replace(cluster(3).machine.image, topics={"orders": topic}, topics_by_id={topic_id: topic}, feature_level=FEATURE_LEVEL)


def planned(present_id, bounds, **flags):
    then = image_with(SAVED_ID)
    topic = then.topics["orders"]
    chain = Chain(1, pieces=(Piece("piece", 0, 100, 0, index=1, end_offset=5),))
    backup = SavedCluster(Manifest(7, "", "", 1_000, 1, b"", {topic.partitions[0].group_id: chain}), then)
    image = image_with(present_id)
    request = completed(RestoreRequest("orders", replace=True, **flags), image, NOW_MS)
    return plan_restore(Facts(request, backup, backup.saved_topic(topic), [], [], image, broker_settings({}), NOW_MS, [bounds]))


@pytest.mark.parametrize(("present", "seam", "shift"), [(ALIGNED, Seam(5, 5, True, 2), 0), (SHIFTED, Seam(5, 0, False, 5), 5)])
def test_later_records_follow_the_saved_ones(present, seam, shift):
    plan = planned(*present, keep_later=True)
    assert plan.later.record.seams == (seam,)
    assert [one.shift for one in translations_of(plan.later.record)] == [shift]
    assert plan.offsets == 8


@pytest.mark.parametrize("present", [ALIGNED, SHIFTED])
def test_a_plain_replacement_has_no_seam(present):
    plan = planned(*present)
    assert (plan.later, plan.offsets, plan.sets_positions) == (None, 5, True)


@pytest.mark.parametrize(("present", "saved", "now", "restored"), [(ALIGNED, 3, 7, 7), (ALIGNED, 1, 7, 1), (SHIFTED, 5, 2, 7), (SHIFTED, 3, 2, 3)])
def test_a_group_stays_at_its_record_unless_unfinished_ones_come_back(present, saved, now, restored):
    translations = translations_of(planned(*present, keep_later=True).later.record)
    groups = [[SavedGroup("billing", {PLACE: Committed(offset, "")})] for offset in (saved, now)]
    assert [one.offsets[PLACE].offset for one in carried_over(*groups, translations)] == [restored]


def test_a_repeated_restore_finds_the_seam_by_the_ancestors():
    restored_before = Bounds(0, 8, is_copy=True, ancestors=((SAVED_ID, 5),), shift=5)
    assert planned(OTHER_ID, restored_before, keep_later=True).later.kept == [range(5, 8)]


@pytest.mark.parametrize(
    ("present", "reason"), [((SAVED_ID, Bounds(0, 4)), "ends before its backup"), ((OTHER_ID, Bounds(0, 8, is_copy=True)), "another source")]
)
def test_a_partition_that_does_not_continue_the_backup_is_refused(present, reason):
    with pytest.raises(Refused, match=reason):
        planned(*present, keep_later=True)


def test_a_skipped_span_ends_now_at_the_latest():
    plan = planned(*ALIGNED, keep_later=True, skip_from_ms=1_500, skip_until_ms=9_000)
    later = plan.operation(RESTORED_ID, NOW_MS).restoration.later
    assert (later.skip_from_ms, later.skip_until_ms) == (1_500, NOW_MS)
    assert plan.summary()["skip_until_ms"] == NOW_MS


def test_the_bounds_of_a_read_travel_under_the_names_that_older_nodes_know():
    bounds = {"start_offset": 2, "end_offset": 8, "is_copy": False, "ancestors": [], "shift": -1, "compacted_end": 0, "thinned_end": 0}
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(Chunk(b"", Bounds(2, 8)))) == {"batches": b"", "ends": bounds}
