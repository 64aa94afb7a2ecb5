"""`--topics` as people type it."""

import pytest

from admin_api.mirrors import MirrorChange
from broker.metadata.mirrors import selects
from broker.mirror.topic_patterns import as_meant, notes_on

NAMES = ("orders", "orders-eu", "users", "aa")


def selected(typed):
    return [name for name in NAMES if selects(MirrorChange(name="old", topics=typed).topics, name)]


@pytest.mark.parametrize("typed", ["orders,users", "orders, users,", "orders | users", "'orders|users'", '"orders";"users"\r', "(orders, users)"])
def test_lists(typed):
    assert selected(typed) == ["orders", "users"]


@pytest.mark.parametrize("pattern", ["", "a{1,2}", "[^, ]+|x", r"(?!_)(a|b)\..*", r"(?i)A|B", r"[]|]\|"])
def test_a_regular_expression_stays_as_it_is(pattern):
    assert as_meant(pattern) == pattern


@pytest.mark.parametrize("typed", [" ", ",", "''"])
def test_nothing_never_becomes_everything(typed):
    assert selected(typed) == []


def test_each_part_that_misses_is_named():
    notes = [note.partition(":")[0] for note in notes_on("orders*|usres|a.*", NAMES)]
    assert notes == ["'orders*' in --topics does not select orders-eu", "'usres' in --topics selects no topic"]
    assert [list(notes_on(pattern, NAMES)) for pattern in ("", "(?i)AA|USERS", r"users|(a)\1", r"\w*")] == [[]] * 4
