"""A subject comes back from a backup: random registrations and deletions, and restores of any earlier state."""

import json
from copy import deepcopy
from random import Random

import pytest

from gateway.registry import deletion, settings
from gateway.registry.errors import RegistryError
from gateway.registry.restoring import restore, saved_subject
from gateway.registry.schema import Reference, Schema
from gateway.registry.state import CONFIG, State, schema_record

pytestmark = pytest.mark.area("backup")


def apply(state, planned):
    changes, result = planned
    for change in changes:
        state.apply(*change)
    return result


def register(state, subject, references=()):
    version, number = max(state.subjects.get(subject, ()), default=0) + 1, state.last_id + 1
    text = json.dumps({"type": "fixed", "name": "Number", "size": number})
    state.apply(*schema_record(Schema(subject=subject, version=version, id=number, schema=text, references=references)))


def delete(state, subject, permanent):
    if state.all([subject]):
        apply(state, deletion.delete_subject(state, subject, False))
    if permanent and subject in state.subjects:
        apply(state, deletion.delete_subject(state, subject, True))


def restored(state, saved, subject):
    return restore(state, subject, saved_subject(subject, lambda _: saved))


@pytest.mark.parametrize("seed", range(20))
def test_every_saved_id_can_be_read_again_and_nothing_present_is_lost(seed):
    random, state = Random(seed), State()
    register(state, "orders")
    backups = [deepcopy(state)]
    for _ in range(30):
        step = random.choice(("register", "register", "delete", "back up", "restore"))
        if step == "register":
            register(state, "orders")
        elif step == "delete":
            delete(state, "orders", random.random() < 0.5)
        elif step == "back up":
            backups.append(deepcopy(state))
        else:
            saved, before = random.choice(backups), deepcopy(state)
            apply(state, restored(state, saved, "orders"))
            for one in (*saved.all(["orders"], deleted=True), *before.all(["orders"], deleted=True)):
                assert {found.schema for found in state.with_id(one.id)} == {one.schema}
            free = [one for one in saved.all(["orders"]) if one.version not in before.subjects.get("orders", ())]
            assert all(state.version("orders", one.version) == one for one in (*before.all(["orders"]), *free))
            assert restored(state, saved, "orders")[0] == []


def test_references_and_settings_come_along_unless_they_would_mean_something_else():
    state = State()
    register(state, "money")
    register(state, "money")
    register(state, "orders", (Reference("Money", "money", 1),))
    apply(state, settings.set_config(state, "orders", {"compatibility": "FULL"}))
    saved = deepcopy(state)
    for subject in ("orders", "money"):
        delete(state, subject, permanent=True)
    taken = deepcopy(state)

    apply(state, restored(state, saved, "orders"))

    assert [(one.subject, one.id) for one in state.all(state.subjects)] == [("money", 1), ("orders", 3)]
    assert state.setting(CONFIG, "orders")["compatibilityLevel"] == "FULL"
    register(taken, "money")
    with pytest.raises(RegistryError, match="restored schemas refer to it"):
        restored(taken, saved, "orders")


def test_an_id_of_another_schema_is_never_overwritten():
    saved, state = State(), State()
    register(saved, "orders")
    state.apply(*schema_record(Schema(subject="other", version=1, id=1, schema='"string"')))
    with pytest.raises(RegistryError, match="belongs to another schema now"):
        restored(state, saved, "orders")
