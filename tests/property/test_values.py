"""The readers of typed values: every spelling gives the same value, and anything else a printable message."""

import codecs
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chronik._values.address import Address, read_address, read_addresses
from chronik._values.duration import read_duration_ms
from chronik._values.path import expand_path, read_path
from chronik._values.secret import read_secret, read_token
from chronik._values.size import read_size
from chronik._values.text import decode_text, read_text_file
from tests.support.examples import examples

seeded = settings(derandomize=True, max_examples=examples(60))
wrappers = st.sampled_from(["{}", " {} ", "{}\r", "{}\r\n", '"{}"', "'{}'\r", "\ufeff{}", "{}\u00a0"])
hosts = st.sampled_from(["a", "node-1.example.com", "kafka_1", "b\u00fcro.example."]) | st.ip_addresses().map(str)
addresses = st.builds(Address, hosts, st.integers(0, 65_535), st.just(""))


@seeded
@given(addresses, st.sampled_from(["", "PLAINTEXT://", "SASL_SSL://", "http://"]), wrappers)
def test_address_is_read_back(address, scheme, wrapper):
    assert read_address(wrapper.format(f"{scheme}{address}"), 0) == address._replace(scheme=scheme[:-3].lower())


@seeded
@given(st.lists(addresses, min_size=1, max_size=3), st.sampled_from([",".join, ", ".join, " ".join, ";".join, str]))
def test_list_of_addresses_is_read_back(items, join):
    assert read_addresses(join([str(item) for item in items]), 0) == items


@seeded
@given(st.integers(0, 10**9), st.sampled_from([("", 0), ("B", 0), ("k", 10), ("MB", 20), (" MiB", 20), ("Gi", 30), ("tb", 40)]), wrappers)
def test_size_is_read_back(number, unit, wrapper):
    assert read_size(wrapper.format(f"{number}{unit[0]}")) == number << unit[1]


@seeded
@given(st.integers(0, 10**12), wrappers)
def test_duration_is_read_back(ms, wrapper):
    parts = f"{ms // 86_400_000}d{ms // 3_600_000 % 24}h {ms // 60_000 % 60} min {ms % 60_000}ms"
    assert read_duration_ms(wrapper.format(parts)) == read_duration_ms(f"{ms // 1000}.{ms % 1000:03}", 1000) == ms


@seeded
@given(
    st.lists(st.text("a =\u00e9\u4e16\U0001f600", max_size=5), max_size=4),
    st.sampled_from(["\n", "\r\n", "\r"]),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]),
)
def test_text_is_read_back(lines, end, encoding):
    assert decode_text(end.join(["#", *lines]).encode(encoding)) == "\n".join(["#", *lines])


@seeded
@given(st.text("019.:[]/@%$~{}_-, \"'kmsB\r\n\0\x1b\u00b2\u0663", max_size=12))
def test_any_text_gives_a_value_or_a_printable_hint(text):
    for read in (read_address, read_addresses, read_size, read_duration_ms, expand_path, read_token):
        try:
            read(text)
        except ValueError as error:
            message = str(error)
        else:
            continue
        assert message.isprintable()
        assert "write" in message or "whole" in message


@pytest.mark.parametrize(
    ("read", "text", "cause"),
    [
        (read_address, "host", "port is missing"),
        (read_address, "9092", "host is missing"),
        (read_address, "::1:9092", "brackets"),
        (read_address, "host:65536", "1 to 65535"),
        (read_address, "a:1,b:2", "list"),
        (read_address, "http://a:1/x", "path"),
        (read_address, "a b:1", "neither"),
        (read_size, "1,5G", "not a size"),
        (read_size, "1.000", "not a size"),
        (read_duration_ms, "30", "not a duration"),
        (read_duration_ms, "1M", "not a duration"),
        (read_duration_ms, "-1s", "not a duration"),
        (read_duration_ms, "0.5ms", "whole"),
        (read_path, "$NOT_SET_ANYWHERE/data", "not set"),
        (read_path, "C:\temp", "control"),
        (decode_text, b"a\n\xe9", "line 2"),
        (decode_text, codecs.BOM_UTF16_LE + b"a", "UTF-8"),
        (read_text_file, Path("/dev/zero"), "too large"),
    ],
)
def test_refusal_names_its_cause(read, text, cause):
    with pytest.raises(ValueError, match=cause):
        read(text)


@pytest.mark.parametrize("text", ["~/data", "$HOME/data", "${HOME}/data\r", '"~/data"'])
def test_path_is_expanded_unless_it_exists_as_typed(text, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/someone")
    assert read_path(text) == Path("/home/someone/data")
    Path(text).mkdir(parents=True)
    assert read_path(text) == Path(text)


def test_secret_loses_only_what_its_file_added_and_is_never_shown():
    assert read_secret("\ufeff 'a b' \r\n") == " 'a b' "
    assert read_token(" abc \r\n") == "abc"
    for read, text in ((read_secret, "hunter2\nx"), (read_address, "http://me:hunter2@host:1")):
        with pytest.raises(ValueError, match="write") as raised:
            read(text)
        assert "hunter2" not in str(raised.value)
