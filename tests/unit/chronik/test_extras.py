"""The advice for a missing extra agrees with the metadata."""

import sys
import tomllib
from unittest.mock import Mock

import pytest
from packaging.requirements import Requirement

from chronik import _extras
from chronik._packages import CHECKOUT

PROJECT = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]
LIGHT = ("crc32c", "cramjam", "msgspec")


@pytest.mark.parametrize("extra", sorted(set(PROJECT["optional-dependencies"]) - {"dev", "profile"}))
def test_the_advice_names_the_requirements_of_the_extra(extra):
    declared = PROJECT["dependencies"] if extra == "server" else PROJECT["optional-dependencies"][extra]
    expected = set()
    for text in declared:
        requirement = Requirement(text)
        applies = requirement.marker is None or requirement.marker.evaluate()
        if applies and requirement.name not in LIGHT:
            expected.add(text.partition(";")[0])
    assert set(_extras.EXTRAS[extra].values()) == expected


def test_a_missing_library_is_an_import_error_with_its_name(monkeypatch):
    monkeypatch.setitem(sys.modules, "psutil", None)
    _extras.require("server", "this", only="cryptography")
    with pytest.raises(ModuleNotFoundError, match=r"this needs the extra chronik\[server\]") as caught:
        _extras.require("server", "this")
    assert caught.value.name == "psutil"


def test_a_mock_and_a_library_with_a_fallback_are_not_missing(monkeypatch):
    monkeypatch.setitem(sys.modules, "psutil", Mock())
    monkeypatch.setitem(sys.modules, "uvloop", None)
    monkeypatch.setitem(sys.modules, "cronsim", None)
    assert _extras.missing("server", "this") is None
