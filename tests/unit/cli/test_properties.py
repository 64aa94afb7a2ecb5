"""The syntax of java.util.Properties."""

import random

import pytest

from chronik._values.properties import parse_properties


def values(text):
    return {name: found.value for name, found in parse_properties(text).items()}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a=1\n b : 2\n\tc 3\nd\ne==5 \na=6", {"a": "6", "b": "2", "c": "3", "d": "", "e": "=5 "}),
        ("# a=1 \\\nb=2 # no comment\n ! c=3", {"b": "2 # no comment"}),
        ("a=1,\\\n   #2\\\n\nb=\\\\\nc=3\\", {"a": "1,#2", "b": "\\", "c": "3"}),
        (r"a\ b\:c=\t\q\u00e4\ud83d\ude00\\u", {"a b:c": "\tqä😀\\u"}),
    ],
)
def test_syntax(text, expected):
    assert values(text) == expected


@pytest.mark.parametrize("value", [r"C:\users", r"\u12", r"\ud83d"])
def test_a_broken_escape_names_only_its_line(value):
    with pytest.raises(ValueError, match=r"^line 3 has") as raised:
        values(f"a=\\\n1\npassword={value}")
    assert value not in str(raised.value)


def test_what_is_written_in_any_style_is_read_back():
    chance = random.Random(1)

    def word():
        return "".join(chance.choices("ab=:#! \t\n\r\f\\uä\u2028", k=chance.randint(1, 8)))

    def written(text):
        forms = [[f"\\u{ord(one):04x}", {"\n": "\\n", "\r": "\\r"}.get(one, one if one.isalpha() else "\\" + one)] for one in text]
        return "".join(chance.choice(["", "", "\\\n \t"]) + chance.choice(form) for form in forms)

    for _ in range(500):
        pairs = {word(): word() for _ in range(4)}
        lines = [written(name) + chance.choice(["=", " = ", ":", "\t"]) + written(value) for name, value in pairs.items()]
        assert values(chance.choice(["\n", "\n\n ", "\n#\\\n"]).join(lines)) == pairs
