"""The decisions of a backup round, as tables."""

from dataclasses import replace

import pytest

from broker.backup.archive import Chain, Manifest, Piece, Progress
from broker.backup.cutting import ClusterCut, End
from broker.backup.planning import may_go_on_without, plan_round
from broker.metadata.builder import topic_image
from broker.metadata.image import MetadataImage
from broker.metadata.records import PartitionSpec, TopicCreated

TOPIC = topic_image(TopicCreated("t", b"t" * 16, (PartitionSpec((1,)),)))
GROUP = TOPIC.partitions[0].group_id
IMAGE = MetadataImage(1, "ab" * 16, topics={"t": TOPIC})
LOST = replace(IMAGE, lost=frozenset({GROUP}))
BROKER = 3
SAVED = Chain(5, 2, pieces=(Piece("saved", 0, 1, 0, 5, 5),))
BEGUN = Chain(7, 2, pieces=(*SAVED.pieces, Piece("begun", 0, 1, 0, 7, 7)))
LAST = Manifest(8, "origin", "history", 1_000, 2, b"metadata", {GROUP: SAVED})
STALE_LAST = Manifest(8, "origin", "history", 1_000, 2, b"metadata", {GROUP: SAVED}, stale={GROUP: 400})


def plan(last=LAST, history="history", end=(2, 5), begun=None, unusable=(), metadata=b"metadata", committed=(), image=IMAGE):
    """The defaults are a cut at which nothing has changed. `end`: term and last index, or None without a leader."""
    ends = {GROUP: End(*end, BROKER)} if end else {}
    missing = {} if end or image.lost else {GROUP: "t-0"}
    progress = Progress(9, history, {GROUP: begun} if begun else {})
    return plan_round(last, progress, set(unusable), ClusterCut(image, ends, committed, missing), metadata)


UPLOADS = {
    "the first backup": ({"last": None}, Chain()),
    "new entries": ({"end": (2, 6)}, SAVED),
    "the same index in another term": ({"end": (3, 5)}, SAVED),
    "another history": ({"history": "other"}, Chain()),
    "an unusable object": ({"unusable": ["saved"]}, Chain()),
    "progress": ({"end": (2, 9), "begun": BEGUN}, BEGUN),
    "progress that reaches the cut": ({"end": (2, 7), "begun": BEGUN}, BEGUN),
    "progress with an unusable object of its own": ({"end": (2, 9), "begun": BEGUN, "unusable": ["begun"]}, SAVED),
    "progress with an unusable object of the backup": ({"end": (2, 9), "begun": BEGUN, "unusable": ["saved"]}, Chain()),
}


@pytest.mark.parametrize(("change", "continued"), UPLOADS.values(), ids=UPLOADS)
def test_an_upload_continues_the_longest_usable_chain(change, continued):
    found = plan(**change)
    assert found.publishes
    assert found.uploads == {BROKER: {GROUP: continued}}


WITHOUT_UPLOADS = {
    # change, publishes, chain, stale
    "nothing": ({}, False, SAVED, {}),
    "metadata": ({"metadata": b"other"}, True, SAVED, {}),
    "an unfinished commit": ({"committed": (7,)}, True, SAVED, {}),
    "a damaged manifest": ({"unusable": ["manifest"]}, True, SAVED, {}),
    "an empty log in the first backup": ({"last": None, "end": (2, 0)}, True, Chain(), {}),
    "an empty log in another history": ({"history": "other", "end": (2, 0)}, True, Chain(), {}),
    "the leader goes": ({"end": None}, True, SAVED, {GROUP: 1_000}),
    "the leader goes during an upload": ({"end": None, "begun": BEGUN}, True, SAVED, {GROUP: 1_000}),
    "the leader stays away": ({"last": STALE_LAST, "end": None}, False, SAVED, {GROUP: 400}),
    "no leader can replace an unusable object": ({"last": STALE_LAST, "end": None, "unusable": ["saved"]}, False, SAVED, {GROUP: 400}),
    "the leader returns": ({"last": STALE_LAST}, True, SAVED, {}),
    "no leader and no backup": ({"last": None, "end": None}, True, None, {GROUP: 0}),
    "lost in a forced recovery": ({"history": "other", "end": None, "image": LOST}, True, SAVED, {}),
    "lost, with an unusable object": ({"end": None, "image": LOST, "unusable": ["saved"]}, True, None, {}),
}


@pytest.mark.parametrize(("change", "publishes", "chain", "stale"), WITHOUT_UPLOADS.values(), ids=WITHOUT_UPLOADS)
def test_a_manifest_is_published_only_if_it_differs(change, publishes, chain, stale):
    found = plan(**change)
    manifest = found.manifest("origin", 2_000)
    assert not found.uploads
    assert found.publishes == publishes
    assert manifest.chains.get(GROUP) == chain
    assert manifest.stale == stale


@pytest.mark.parametrize(("end", "repaired"), [((2, 5), {"saved", "other"}), (None, {"other"})])
def test_only_a_leader_repairs_a_chain(end, repaired):
    assert plan(end=end, unusable=["saved", "other"]).repaired == repaired


def test_the_manifest_has_the_uploaded_chains_and_the_highest_term():
    found = plan(end=(4, 7), committed=(7,))
    found.progress.chains[GROUP] = BEGUN
    assert found.manifest("origin", 2_000) == Manifest(9, "origin", "history", 2_000, 4, b"metadata", {GROUP: BEGUN}, (7,))
    assert plan(end=None).manifest("origin", 2_000).term == SAVED.term


LEADERLESS = {
    # time without a leader, last manifest, history, goes on
    "all have leaders": ({}, LAST, "other", True),
    "an election": ({GROUP: 29}, LAST, "history", False),
    "an election before the first backup": ({GROUP: 29}, None, "history", False),
    "an outage": ({GROUP: 30}, LAST, "history", True),
    "an outage before the first backup": ({GROUP: 30}, None, "history", True),
    "an earlier controller has waited": ({GROUP: 0}, STALE_LAST, "history", True),
    "one of two is still awaited": ({GROUP: 0, b"other": 0}, STALE_LAST, "history", False),
    "its chain is of another history": ({GROUP: 30}, LAST, "other", False),
    "another history has no chain of it": ({b"other": 30}, LAST, "other", True),
}


@pytest.mark.parametrize(("leaderless_ms", "last", "history", "goes_on"), LEADERLESS.values(), ids=LEADERLESS)
def test_a_backup_waits_for_a_leader_only_for_a_while(leaderless_ms, last, history, goes_on):
    assert may_go_on_without(leaderless_ms, 30, last, history) == goes_on
