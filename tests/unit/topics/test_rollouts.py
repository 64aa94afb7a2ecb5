"""The marks in the names of members."""

from chronik._topics.limits import Limits
from chronik._topics.rollouts import is_claimed, limits_mark, rule_mark


def test_the_marks_are_those_of_0_6_0():
    assert limits_mark(Limits(rate="10/s", per_key=2).values()) == "~58a3b51c"
    assert limits_mark(Limits().values()) == ""
    assert rule_mark("0 3 * * *") == "@ec4e50fd"


def test_a_member_without_a_mark_claims_that_there_are_no_limits():
    limited, unlimited = "host:1:work~58a3b51c:random", "host:2:work:random"
    assert is_claimed("~58a3b51c", [unlimited, limited]) and is_claimed("", [limited, unlimited])
    assert not is_claimed("~58a3b51c", [unlimited]) and not is_claimed("", [limited])
