"""Import path of the broker's packages."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import chronik
from chronik._packages import CHECKOUT, LIBRARY, PACKAGES, PLACE, CompiledError, choose


def put(place: Path, source: str = "", compiled: bool = False) -> Path:
    (place / "wal").mkdir(parents=True, exist_ok=True)
    (place / "wal" / "entry.py").write_text(source)
    if compiled:
        (place / LIBRARY).touch()
    return place


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    return put(tmp_path, "A = 1\n")


def chosen(checkout: Path, wanted: str = "auto") -> Path:
    return choose(wanted, checkout / "chronik")


def test_a_checkout_uses_its_sources(checkout: Path) -> None:
    assert chosen(checkout) == checkout


def test_a_checkout_uses_its_compiled_copy_until_a_source_changes(checkout: Path) -> None:
    copy = put(checkout / ".compiled" / "chronik" / PLACE, "A = 1\n", compiled=True)
    assert (chosen(checkout), chosen(checkout, "1"), chosen(checkout, "0")) == (copy, copy, checkout)
    put(checkout, "A = 2\n")
    assert chosen(checkout) == checkout
    put(checkout, "A = 1\n")
    assert chosen(checkout) == copy
    (checkout / "wal" / "new.py").touch()
    assert chosen(checkout) == checkout
    with pytest.raises(CompiledError, match="`make compiled`"):
        chosen(checkout, "1")


def test_the_compiled_copy_is_not_used_after_a_change_of_the_library(checkout):
    copy = put(checkout / ".compiled" / "chronik" / PLACE, "A = 1\n", compiled=True)
    for home in (checkout / "chronik", copy.parent):
        (home / "_kafka").mkdir(parents=True)
        (home / "_kafka" / "errors.py").write_text("B = 1\n")
    assert chosen(checkout) == copy
    (checkout / "chronik" / "_kafka" / "errors.py").write_text("B = 2\n")
    assert chosen(checkout) == checkout


def test_a_copy_for_another_python_is_not_used(checkout: Path) -> None:
    put(checkout / ".compiled" / "chronik" / PLACE, "A = 1\n")
    assert chosen(checkout) == checkout


def test_an_installation_ignores_neighbouring_packages(checkout: Path) -> None:
    installed = put(checkout / "chronik" / PLACE)
    assert (chosen(checkout), chosen(checkout, "0")) == (installed, installed)
    with pytest.raises(CompiledError, match="with a C compiler installed, run `CHRONIK_COMPILED=1 "):
        chosen(checkout, "1")


def test_an_invalid_value_is_refused(checkout: Path) -> None:
    with pytest.raises(CompiledError, match=r"CHRONIK_COMPILED is 'yes', but must be 0 \(interpreted\)"):
        chosen(checkout, "yes")


def test_the_program_runs_from_any_directory(tmp_path: Path) -> None:
    """Also without an installation, and if other packages of the same names come first on the path."""
    for name in ("chronik", "cli", "broker"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("raise SystemExit('a package of the user')\n")
    done = subprocess.run([*chronik.program(), "--version"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.startswith(f"chronik-server {chronik.__version__} ("), done.stderr


def run_in_checkout(code):
    return subprocess.run([sys.executable, "-c", code], cwd=CHECKOUT, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("before", ["import chronik._kafka.errors", "activate('0')"])
def test_compiled_modules_are_refused_after_interpreted_ones(before):
    done = run_in_checkout(f"from chronik._packages import activate; {before}; activate('1')")
    assert "has imported the hot modules in the other form" in done.stderr


def test_the_pytest_plugin_leaves_the_form_open():
    """pytest imports it before `tests/__init__.py` chooses the form."""
    done = run_in_checkout("import sys, chronik.pytest_plugin; print(*sys.modules)")
    assert {name for name in done.stdout.split() if name.startswith("chronik.")} == {"chronik.pytest_plugin", "chronik._clock"}, done.stderr


IMPORT_THE_LIBRARY = """
import importlib, pkgutil, sys
before = set(sys.modules)
import chronik._jobs, chronik._kafka
for package in (chronik._jobs, chronik._kafka):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        if "._generated." not in module.name:
            importlib.import_module(module.name)
print(*{name.partition(".")[0] for name in sys.modules.keys() - before} - sys.stdlib_module_names)
"""


def test_the_library_imports_no_broker_and_no_large_package():
    done = run_in_checkout(IMPORT_THE_LIBRARY)
    imported = set(done.stdout.split())
    assert "chronik" in imported, done.stderr
    assert imported.isdisjoint({*PACKAGES, "aiokafka", "cryptography", "fastapi", "google", "grpc", "obstore", "rich", "typer", "uvloop"})
