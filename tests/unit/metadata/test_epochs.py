"""First leader epochs of topics that take the name of a deleted one."""

from __future__ import annotations

from random import Random

import pytest

from broker.metadata import builder
from broker.metadata.builder import ImageBuilder, image_records
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_3
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.metadata.operations.topics import CreateTopics, DeleteTopics, NewTopic, TopicKey
from broker.metadata.operations.trash import RestoreTopic
from broker.metadata.records import BrokerRegistered, decode_records, encode_records
from tests.support.examples import examples


def begin(level, leader_epoch):
    draft = Draft(MetadataImage(feature_level=level), ControllerPolicy(leader_epoch=leader_epoch, keep_deleted_ms=lambda: 1))
    draft.add(BrokerRegistered(1, "a", 1, "a:2", feature_level=RELEASE_0_3))
    return draft


def create(draft, name):
    CreateTopics((NewTopic(name, 2, 1, topic_id=b"%16d" % len(draft.records)),)).execute(draft)


@pytest.mark.parametrize("seed", range(examples(10)))
def test_the_epochs_of_a_name_never_fall(seed, monkeypatch):
    monkeypatch.setattr(builder, "RETIRED_NAMES_KEPT", 3)
    random, epochs, seen = Random(seed), {}, {}
    draft = begin(RELEASE_0_3, epochs.__getitem__)
    for _ in range(150):
        name = random.choice("abcde")
        trashed = [key for key, one in draft.image.trash.items() if one.topic.name == name]
        if trashed and random.random() < 0.3:
            RestoreTopic(name, random.choice(trashed), replace=True).execute(draft)
        elif name in draft.image.topics:
            DeleteTopics((TopicKey(name),)).execute(draft)
            continue
        else:
            create(draft, name)
        topic = draft.image.topics[name]
        for one in topic.partitions:
            first = max(epochs.get(one.group_id, 1), topic.first_epoch)
            assert first >= seen.get((name, one.partition), 0)
            epochs[one.group_id] = seen[name, one.partition] = first + random.choice((0, 1, 500))
    copy = ImageBuilder(MetadataImage())
    for record in decode_records(encode_records(image_records(draft.image))):
        copy.apply(record)
    assert copy.image(0) == draft.image
    assert list(copy.image(0).retired_epochs) == list(draft.image.retired_epochs) and len(draft.image.retired_epochs) == 3


@pytest.mark.parametrize(("level", "first"), [(RELEASE_0_3 - 1, 0), (RELEASE_0_3, 50)])
def test_only_a_finalized_cluster_remembers_epochs(level, first):
    draft = begin(level, lambda group: 40)
    create(draft, "a")
    DeleteTopics((TopicKey("a"),)).execute(draft)
    create(draft, "a")
    create(draft, "b")
    assert [topic.first_epoch for topic in draft.image.topics.values()] == [first, 0]
    assert bool(draft.image.retired_epochs) == bool(first)
