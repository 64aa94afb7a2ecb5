"""Regular expressions of users, with RE2 and with the engine that replaces it where it has no wheel."""

import re
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chronik._base.patterns import PatternError, compile_pattern, literal

BYTES_MAX = 1 << 20
ATOMS = st.sampled_from(["a", "b", "1", ".", r"\.", r"\d", r"\w", "[a-b]", "[^a]", "-", "(?i:A)"])
EXPRESSIONS = st.recursive(
    ATOMS,
    lambda inner: st.builds(str.format, st.sampled_from(["{}{}", "{}|{}", "(?:{})*{}", "({})+{}", "(?:{}){{1,2}}{}", "^{}{}$"]), inner, inner),
    max_leaves=5,
)


@pytest.fixture(scope="module", params=["re2", "rust"], autouse=True)
def engine(request):
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "re2":
            pytest.importorskip("re2")
        else:
            patch.setitem(sys.modules, "re2", None)
        yield


@given(EXPRESSIONS, st.text("ab1.-", max_size=6))
def test_it_matches_as_pythons_engine_does(expression, text):
    pattern = compile_pattern(expression, BYTES_MAX)
    assert bool(pattern.search(text)) == bool(re.search(expression, text))
    assert bool(pattern.fullmatch(text)) == bool(re.fullmatch(expression, text))


@given(st.text())
def test_a_literal_matches_only_itself(text):
    pattern = compile_pattern(literal(text + "."), BYTES_MAX)
    assert pattern.fullmatch(text + ".")
    assert not pattern.fullmatch(text + "a")


def test_an_expression_that_would_backtrack_for_ever_ends():
    assert compile_pattern("(a+)+$", BYTES_MAX).search("a" * 10_000 + "b") is None


def test_a_whole_match_does_not_ignore_a_last_newline():
    assert compile_pattern("orders", BYTES_MAX).fullmatch("orders\n") is None


@pytest.mark.parametrize("expression", ["(", "a)|(b", r"(a)\1", "(?=a)", "\ud800", r"(\pL{1000}){1000}"], ids=ascii)
def test_an_unusable_expression_is_refused_with_one_line(expression):
    with pytest.raises(PatternError, match=r"\A.+\Z"):
        compile_pattern(expression, BYTES_MAX)
