"""A new group of Celery keeps its failed tasks within a bound. Groups and topics that exist, and explicit settings, stay as they are."""

import pytest

from chronik._celery.provisioning import ensure_group
from chronik._celery.settings import Names
from chronik._cluster.handle import ClusterHandle
from chronik._jobs.client.group_setup import COPIES_RECORD, KEEPS_JOBS, create_dead_letters
from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC, ensure_topic, find_topic
from chronik._jobs.dead_letters import LETTER_HOLD
from chronik._jobs.settings import KEEPS_FAILED
from chronik._kafka.client.administration import topics
from tests.integration.jobs.topics.support import client_of, settings

BOUNDED = str(30 * 86_400_000), str(1 << 30), "auto"
HELD = str(7 * 86_400_000), "-1", "true"


def start_worker(kafka, names, user=None):
    """Returns whether the group keeps failed tasks, and the retention of its dead letters."""
    with ClusterHandle.of({"servers": kafka.celery_url(user)}, 10).client() as client:
        ensure_group(client, names)
    letters = settings(kafka, "topic", names.dead_letters)
    return settings(kafka, "group", names.group)[KEEPS_FAILED], (letters["retention.ms"], letters["retention.bytes"], letters[LETTER_HOLD])


def set_up_as_0_7(kafka, names):
    with client_of(kafka) as client:
        ensure_topic(client, names.dead_letters, create_dead_letters)
    letters = {DEAD_LETTER_TOPIC: names.dead_letters, COPIES_RECORD: "true"}
    kafka.configure_group(names.group, KEEPS_JOBS | letters | {"share.auto.offset.reset": "earliest", "share.redelivery.backoff.ms": 1000})


def test_a_new_group_keeps_failed_tasks_until_an_operator_says_otherwise(kafka):
    names = Names("new")
    assert start_worker(kafka, names) == start_worker(kafka, names) == ("true", BOUNDED)
    with client_of(kafka) as client:
        topics.delete(client, [names.dead_letters])
        kafka.wait_for(lambda: find_topic(client, names.dead_letters) is None)
        assert start_worker(kafka, names) == ("true", BOUNDED)
        topics.change_settings(client, "group", names.group, {}, unset=[KEEPS_FAILED])
        assert start_worker(kafka, names) == ("false", BOUNDED)
        topics.change_settings(client, "group", names.group, {}, unset=[DEAD_LETTER_TOPIC])  # as when the group is deleted
        assert start_worker(kafka, names) == ("true", BOUNDED)


def test_existing_groups_and_topics_and_explicit_settings_stay(kafka):
    set_up_as_0_7(kafka, Names("old"))
    assert start_worker(kafka, Names("old")) == ("false", HELD)
    for choice in ("true", "false"):
        kafka.configure_group(Names(choice).group, {KEEPS_FAILED: choice})
        assert start_worker(kafka, Names(choice)) == (choice, HELD)
    with client_of(kafka) as client:
        ensure_topic(client, Names("unbounded").dead_letters, create_dead_letters)
    assert start_worker(kafka, Names("unbounded")) == ("false", HELD)


@pytest.mark.chronik(users={"root": "secret", "worker": "secret"}, acls=True, settings={"super.users": "User:root"})
def test_the_rights_of_0_7_are_enough(kafka):
    new, old, prepared = Names("new"), Names("old"), Names("prepared")
    for names in (new, prepared):
        kafka.allow("worker", "Create", "Describe", topic=names.dead_letters)
        kafka.allow("worker", "Read", "alter_configs", group=names.group)
    assert start_worker(kafka, new, "worker") == ("true", BOUNDED)
    with client_of(kafka) as client:
        ensure_topic(client, prepared.dead_letters, create_dead_letters)
    assert start_worker(kafka, prepared, "worker") == ("false", HELD)

    set_up_as_0_7(kafka, old)
    for names in (old, Names("by-admin")):
        kafka.allow("worker", "Describe", topic=names.dead_letters)
        kafka.allow("worker", "Read", "describe_configs", group=names.group)
    assert start_worker(kafka, old, "worker") == ("false", HELD)
    assert start_worker(kafka, Names("by-admin")) == start_worker(kafka, Names("by-admin"), "worker") == ("true", BOUNDED)
