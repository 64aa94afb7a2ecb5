"""The work for one question about rights does not grow with the number of ACLs of other users."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.security.acl_table import AclTable
from broker.security.acls import Prefixes, Rights, Rules
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from tests.unit.security.support import acl, rules, steps


def test_rights_of_thousands_of_others_to_the_same_topics_cost_nothing() -> None:
    """Else one request with many names would hold the event loop for seconds."""

    def cost(users: int) -> int:
        rights = Rights(rules(*(acl(f"user-{number}", "*") for number in range(users))), "ann", "h")
        return steps(lambda: rights.may(Operation.READ, Resource.TOPIC, "x") or rights.may_somewhere(Operation.WRITE, Resource.TOPIC))

    assert cost(2_000) <= cost(1) + 5


def test_rights_that_are_taken_back_by_a_prefix_are_found_quickly() -> None:
    names = [f"{'app.' * 60}{number}" for number in range(500)]
    made = rules(acl("ann", "app.", Pattern.PREFIXED, Permission.DENY), *(acl("ann", name) for name in names))
    assert steps(lambda: Rights(made, "ann", "h").may_somewhere(Operation.WRITE, Resource.TOPIC)) < 20 * len(names)


def test_prefixes_of_other_names_cost_nothing() -> None:
    made = rules(*(acl("ann", "p" * length + ".", Pattern.PREFIXED) for length in range(200)))
    assert steps(lambda: Rights(made, "ann", "h").may(Operation.WRITE, Resource.TOPIC, "x" * 200)) < 100


@given(st.sets(st.text("abc", min_size=1, max_size=4), max_size=30), st.text("abc", max_size=6))
def test_all_prefixes_of_a_name_are_found(prefixes: set[str], name: str) -> None:
    assert sorted(Prefixes(prefixes).of(name)) == sorted(filter(name.startswith, prefixes))


def test_a_change_does_not_look_at_all_acls():
    before = rules(*(acl("ann", str(number), Pattern.PREFIXED) for number in range(20_000)))
    change = {(Resource.TOPIC, Pattern.PREFIXED, "new"): (acl("bob", "new", Pattern.PREFIXED),)}
    assert steps(lambda: Rules(before.index.acls.replaced(change), index=before.index)) < 2_000


@pytest.mark.slow
def test_an_updated_index_equals_a_new_one():
    rng, table, index = Random(1), AclTable(), None
    for _ in range(300):
        resource, pattern, name = key = (rng.choice((2, 3)), rng.choice((3, 4)), rng.choice(("a", "ab", "ac")))
        choices = (("User:ann", "User:*"), ("*", "::1", "0:0:0:0:0:0:0:1"), (3, 4), (2, 3))
        new = [Acl(resource, name, pattern, *map(rng.choice, choices)) for _ in range(rng.randrange(3))]
        table = table.replaced({key: tuple(dict.fromkeys([*table.get(key, ())[rng.randrange(4) :], *new]))})
        index, fresh = Rules(table, index=index).index, Rules(dict(table)).index
        assert (index.grants, table.count) == (fresh.grants, sum(map(len, table.values())))
        assert set(index.prefixes.of("abc")) == set(fresh.prefixes.of("abc"))
