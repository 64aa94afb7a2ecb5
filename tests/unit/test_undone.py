"""The mutants of `tests.undone` still fit the code."""

from tests.undone import FIXES, ROOT


def test_each_fix_is_found_once() -> None:
    lost = [name for name, fix in FIXES.items() if (ROOT / fix["file"]).read_text().count(fix["fixed"]) != 1]
    assert not lost, "the code of these fixes has changed: update tests/undone.toml"
