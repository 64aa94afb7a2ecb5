"""No id of a schema gets a second meaning, whatever becomes of `_schemas`."""

import random
from copy import deepcopy

import pytest

from broker.metadata.continuity import ELECTIONS_MAX, is_complete
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.records import EpochsRetired, OutageNoted
from gateway.registry.ids import SchemaIds
from gateway.registry.schema import Schema
from gateway.registry.state import State, schema_record
from tests.support.examples import examples
from tests.unit.gateway.registry.harness import Api, MemoryTopic, record


@pytest.mark.parametrize("seed", range(examples(10)))
def test_no_id_is_issued_twice_through_restarts_and_restores(seed, monkeypatch):
    chance, topic = random.Random(seed), MemoryTopic()
    monkeypatch.setattr("gateway.registry.ids.SystemRandom", lambda: chance)
    registries = [Api(topic), Api(topic)]
    archives, issued = [deepcopy(topic)], []

    def register():
        name = f"R{len(issued)}"
        issued.append(chance.choice(registries).register(name, record(name))[0])

    for _ in range(3):
        register()
    assert issued == [1, 2, 3]
    for _ in range(8):
        archives.append(deepcopy(topic))
        for _ in range(chance.randrange(6)):
            register()
        topic = deepcopy(chance.choice(archives))
        registries = [Api(topic), Api(topic)]
        for one in registries:
            one.node.has_had_outage = True
    assert len(set(issued)) == len(issued)


def test_an_id_that_is_in_use_in_any_context_is_skipped():
    first = SchemaIds(random.Random(1)).take(State(), is_complete=False)
    state = State()
    state.apply(*schema_record(Schema(subject=":.other:s", version=1, id=first, schema='"int"')))
    ids = SchemaIds(random.Random(1))
    assert [ids.take(state, is_complete=False) for _ in range(2)] == [first + 1, first + 2]


@pytest.mark.parametrize(
    ("topic", "retired", "term", "expected"),
    [
        (TopicImage("t", b"id", ()), False, 40, True),
        (None, False, 1, True),
        (TopicImage("t", b"id", ()), False, ELECTIONS_MAX, False),
        (None, False, ELECTIONS_MAX, False),
        (TopicImage("t", b"id", (), first_epoch=11), True, 1, False),
        (TopicImage("t", b"former id", ()), False, 1, False),
        (None, True, 1, False),
    ],
)
def test_a_topic_is_complete_until_an_outage_or_a_successor(topic, retired, term, expected):
    image = MetadataImage(topics={"t": topic} if topic else {}, retired_epochs={"t": EpochsRetired("t", b"former id", 11)} if retired else {})
    assert is_complete(image, term, "t", b"id") == expected


def test_a_restart_that_is_not_noted_keeps_the_small_ids_of_a_new_cluster():
    assert is_complete(MetadataImage(outage=OutageNoted(never=True)), ELECTIONS_MAX, "t", b"id")


def test_a_noted_outage_counts_although_a_wrong_clock_has_kept_the_term_low():
    assert not is_complete(MetadataImage(outage=OutageNoted(number=1)), 2, "t", b"id")
