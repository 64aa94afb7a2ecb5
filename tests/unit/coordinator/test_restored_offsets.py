"""The offsets that clients fetch while a restore replaces their topic (docs/adr/0104)."""

from dataclasses import replace

import pytest

from broker.coordinator.groups.offsets import NO_OFFSET, UNSTABLE
from broker.metadata.builder import topic_image
from broker.metadata.image import MetadataImage, TaskImage
from broker.metadata.records import PartitionSpec, Restoration, TopicCreated
from broker.metadata.tasks import RESTORE
from tests.unit.coordinator.support import TOPIC_ID, Groups

pytestmark = pytest.mark.area("backup")

RESTORED_ID = b"r" * 16


def replacing(whole):
    topic = replace(topic_image(TopicCreated("t", RESTORED_ID, (PartitionSpec((1,)),))), restoring=True, awaited=True)
    restoration = Restoration(RESTORED_ID, TOPIC_ID, 1, 0, 10, positions=True, whole=whole)
    task = TaskImage(1, RESTORE, "restore t", 0, 1, restoration=restoration)
    return MetadataImage(topics={"t": topic}, topics_by_id={RESTORED_ID: topic}, tasks={1: task})


@pytest.fixture
def groups():
    made = Groups()
    made.commit_offset(900)
    return made


@pytest.mark.parametrize("stable", [True, False])
def test_a_member_gets_the_former_offset_only_while_the_restore_can_be_given_up(groups, stable):
    groups.stable_group(1)
    groups.image = replacing(whole=False)
    assert groups.fetch(stable=stable, topic_id=RESTORED_ID).offset == 900
    groups.image = replacing(whole=True)
    assert groups.fetch(stable=stable, topic_id=RESTORED_ID) == NO_OFFSET


def test_a_client_without_a_group_waits_for_the_restored_offset(groups):
    for whole in (False, True):
        groups.image = replacing(whole)
        assert groups.fetch(stable=True, topic_id=RESTORED_ID) == UNSTABLE
    groups.commit_offset(7, topic_id=RESTORED_ID)
    assert groups.fetch(stable=True, topic_id=RESTORED_ID).offset == 7
