"""The task and the topic of a restore in `__meta`."""

from dataclasses import replace

import pytest

from broker.metadata import records as r
from broker.metadata.builder import ImageBuilder, image_records
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.metadata.operations.operations import (
    CancelTask,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    EndTask,
    LimitTask,
    NewTopic,
    PartitionsSpec,
    StartTask,
    TopicKey,
)
from broker.metadata.operations.restores import MarkRestoreWhole, StartRestore
from broker.metadata.restores import RESTORES_MAX, backups_in_use, without_restoring
from broker.metadata.tasks import CANCELLED, DONE, FAILED, REBALANCE, running_task
from chronik._kafka.errors import KafkaError
from chronik._kafka.pause import RETENTION_PAUSE
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource

pytestmark = pytest.mark.area("backup")


def built(records):
    builder = ImageBuilder(MetadataImage())
    for record in r.decode_records(r.encode_records(records)):
        builder.apply(record)
    return builder.image(0)


def new_draft(level=RELEASE_0_4):
    image = built([r.BrokerRegistered(1, "host", 9092, "host:9093", feature_level=RELEASE_0_5), r.FeatureLevelRaised(level)])
    return Draft(image, ControllerPolicy(keep_deleted_ms=lambda: 3_600_000))


def start(draft, name="orders", number=7, keep_as=""):
    topic_id = bytes([number]) * 16
    restoration = r.Restoration(topic_id, bytes(16), number, 1_000, 50, "a remark")
    return StartRestore(NewTopic(name, 2, 1, topic_id=topic_id), restoration, f"restore {name}", 2_000, keep_as=keep_as).execute(draft).value


def test_the_topic_opens_when_its_task_is_done_and_ages_from_then_on():
    draft = new_draft()
    task_id = start(draft)
    assert draft.image.topics["orders"].restoring
    assert backups_in_use(draft.image) == {7}
    assert built(image_records(draft.image)) == draft.image

    EndTask(task_id, DONE, 3_000).execute(draft)

    topic, task = draft.image.topics["orders"], draft.image.tasks[task_id]
    assert (topic.restoring, topic.configs) == (False, {RETENTION_PAUSE: "0-3000"})
    assert (task.done, task.total, task.message) == (50, 50, "a remark")
    assert backups_in_use(draft.image) == set()
    assert built(image_records(draft.image)) == draft.image


@pytest.mark.parametrize(("end", "state"), [(CancelTask(1, 3_000), CANCELLED), (EndTask(1, FAILED, 3_000, "lost"), FAILED)])
def test_any_other_end_deletes_the_topic_for_good(end, state):
    draft = new_draft()
    start(draft)
    end.execute(draft)
    assert (draft.image.topics, draft.image.trash, draft.image.tasks[1].state) == ({}, {}, state)


def test_a_restore_whose_topic_was_deleted_is_not_done_and_spares_a_new_topic_of_that_name():
    draft = new_draft()
    task_id = start(draft)
    DeleteTopics((TopicKey("orders"),)).execute(draft)
    CreateTopics((NewTopic("orders", topic_id=b"n" * 16),)).execute(draft)
    assert built(image_records(draft.image)) == draft.image
    EndTask(task_id, DONE, 3_000).execute(draft)
    assert (draft.image.tasks[task_id].state, draft.image.trash, draft.image.topics["orders"].configs) == (CANCELLED, {}, {})


def test_a_backup_has_neither_the_topic_nor_its_task():
    draft = new_draft()
    before = draft.image
    start(draft)
    assert built(image_records(without_restoring(draft.image))) == replace(before, version=0)


def test_restores_and_other_tasks_run_side_by_side():
    draft = new_draft()
    start(draft)
    rebalance = StartTask(REBALANCE, "rebalance", 0).execute(draft).value
    for number in range(1, RESTORES_MAX):
        start(draft, f"topic-{number}", 100 + number)
    assert running_task(draft.image).task_id == rebalance
    with pytest.raises(KafkaError, match="16 restores are running"):
        start(draft, "one-more", 200)


def test_what_a_running_restore_refuses():
    draft = new_draft()
    task_id = start(draft)
    with pytest.raises(KafkaError, match="already exists"):
        start(draft, number=8)
    with pytest.raises(KafkaError, match="write 1 to 16"):
        LimitTask(task_id, at_a_time=17).execute(draft)
    (item,) = CreatePartitions((PartitionsSpec("orders", 3),)).execute(draft).items
    assert "is being restored" in item.message
    LimitTask(task_id, bytes_per_second=5).execute(draft)
    assert backups_in_use(draft.image) == {7}


def test_the_restore_and_the_pause_of_a_topic_wait_for_finalize():
    draft = new_draft(RELEASE_0_3)
    with pytest.raises(KafkaError, match="chronik upgrade finalize"):
        start(draft)
    (item,) = CreateTopics((NewTopic("orders", configs={RETENTION_PAUSE: "0-5"}, topic_id=b"n" * 16),)).execute(draft).items
    assert "chronik upgrade finalize" in item.message
    assert draft.records == []


OLD, RESTORED = b"o" * 16, bytes([7]) * 16


def replacing(level=RELEASE_0_5, keep_as="kept"):
    draft = new_draft(level)
    CreateTopics((NewTopic("orders", 1, 1, topic_id=OLD), NewTopic("a.b", 1, 1, topic_id=b"a" * 16))).execute(draft)
    start(draft, keep_as=keep_as)
    return draft


def names(image):
    assert built(image_records(image)) == replace(image, version=0)
    return {name: (topic.topic_id, topic.replaced) for name, topic in image.topics.items() if name != "a.b"}


@pytest.mark.parametrize(("keep_as", "copied"), [("orders-replaced", ["ann"]), ("kept", ["ann", "bob"])])
def test_a_replaced_topic_takes_along_the_acls_that_its_new_name_lacks(keep_as, copied):
    rules = [("ann", Pattern.LITERAL, "orders"), ("bob", Pattern.PREFIXED, "ord"), ("eve", Pattern.LITERAL, "*"), ("joe", Pattern.LITERAL, "other")]
    draft = new_draft(RELEASE_0_5)
    draft.add(
        r.AclsChanged(
            tuple(Acl(Resource.TOPIC, name, pattern, f"User:{user}", "*", Operation.READ, Permission.DENY) for user, pattern, name in rules)
        )
    )
    CreateTopics((NewTopic("orders", 1, 1, topic_id=OLD),)).execute(draft)
    start(draft, keep_as=keep_as)
    found = draft.image.acls[Resource.TOPIC, Pattern.LITERAL, keep_as]
    assert [(acl.principal, acl.permission) for acl in found] == [(f"User:{user}", Permission.DENY) for user in copied]


def test_a_replaced_topic_is_kept_and_the_epochs_of_its_name_never_fall():
    draft = replacing()
    assert names(without_restoring(draft.image)) == {"orders": (OLD, False)}
    EndTask(1, DONE, 3_000).execute(draft)
    assert names(draft.image) == {"orders": (RESTORED, False), "kept": (OLD, True)}
    assert 0 < draft.image.topics["kept"].first_epoch < draft.image.topics["orders"].first_epoch
    with pytest.raises(KafkaError, match="was replaced itself"):
        start(draft, "kept", 8, keep_as="again")
    DeleteTopics((TopicKey("kept"),)).execute(draft)
    assert names(draft.image) == {"orders": (RESTORED, False)}


@pytest.mark.parametrize("end", [CancelTask(1, 3_000), EndTask(1, FAILED, 3_000, "lost")])
def test_a_replacement_that_is_given_up_returns_the_name_until_positions_are_set(end):
    draft = replacing()
    epoch = draft.image.topics["orders"].first_epoch
    end.execute(draft)
    assert names(draft.image) == {"orders": (OLD, False)}
    assert draft.image.topics["orders"].first_epoch > epoch
    start(draft, number=8, keep_as="second")
    CancelTask(2, 4_000).execute(draft)
    assert names(draft.image) == {"orders": (OLD, False)}

    draft = replacing()
    MarkRestoreWhole(1).execute(draft)
    assert names(without_restoring(draft.image)) == {"kept": (OLD, True)}
    end.execute(draft)
    assert names(draft.image) == {"orders": (RESTORED, False), "kept": (OLD, True)}
    assert not draft.image.topics["orders"].restoring
    assert draft.image.tasks[1].state != DONE
    assert "groups may lack their positions" in draft.image.tasks[1].message


def test_a_replaced_topic_stays_if_another_has_taken_its_name():
    draft = replacing()
    DeleteTopics((TopicKey("orders"),)).execute(draft)
    CreateTopics((NewTopic("orders", topic_id=b"n" * 16),)).execute(draft)
    CancelTask(1, 3_000).execute(draft)
    assert names(draft.image) == {"orders": (b"n" * 16, False), "kept": (OLD, True)}
    assert "stays as kept" in draft.image.tasks[1].message


@pytest.mark.parametrize(
    ("level", "keep_as", "text"),
    [(RELEASE_0_4, "kept", "upgrade finalize"), (RELEASE_0_5, "a_b", "collides"), (RELEASE_0_5, "orders", "already exists")],
)
def test_what_a_replacement_refuses(level, keep_as, text):
    with pytest.raises(KafkaError, match=text):
        replacing(level, keep_as)


def keeping(level=RELEASE_0_6, topic_id=OLD, partitions=1):
    draft = new_draft(level)
    CreateTopics((NewTopic("orders", 1, 1, topic_id=OLD),)).execute(draft)
    later = r.Later(topic_id, (r.Seam(5, 5, True, 0),) * partitions)
    restoration = r.Restoration(RESTORED, OLD, 7, 1_000, 5, later=later)
    StartRestore(NewTopic("orders", partitions, 1, topic_id=RESTORED), restoration, "restore orders", 2_000, keep_as="kept").execute(draft)
    return draft


@pytest.mark.parametrize(("end", "name"), [(EndTask(1, DONE, 3_000), "kept"), (CancelTask(1, 3_000), "orders")])
def test_a_topic_cannot_be_deleted_while_its_later_records_are_copied(end, name):
    draft = keeping()
    assert built(list(image_records(draft.image))).topics["kept"].being_copied
    assert "A restore is copying" in DeleteTopics((TopicKey("kept"),)).execute(draft).items[0].message
    end.execute(draft)
    assert not DeleteTopics((TopicKey(name),)).execute(draft).items[0].error


@pytest.mark.parametrize(
    ("changed", "text"), [({"level": RELEASE_0_5}, "upgrade finalize"), ({"topic_id": b"x" * 16}, "just now"), ({"partitions": 2}, "just now")]
)
def test_later_records_are_kept_only_after_finalize_and_of_the_topic_that_was_planned_for(changed, text):
    with pytest.raises(KafkaError, match=text):
        keeping(**changed)
