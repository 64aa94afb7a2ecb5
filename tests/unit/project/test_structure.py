"""The structure of the code: no import circles, and no class that the compiled modules cannot run.

The order of the layers, and of the folders inside `broker/` and `raft/`, is checked by import-linter (pyproject.toml).
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import grimp
import pytest

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("admin_api", "broker", "chronik", "cli", "gateway", "raft", "supervisor", "wal")
LAYERED = ("broker", "raft", "wal")
"""Packages whose folders have an order, too. The programs in `cli` share the files next to their folders."""
SOURCES = ("admin_api", "benchmarks", "broker", "chronik", "cli", "gateway", "raft", "supervisor", "tests", "tools", "wal")

Imports = Mapping[str, Iterable[str]]


@pytest.fixture(scope="module")
def imports() -> dict[str, set[str]]:
    """Module -> modules that it imports, those for type checking and inside functions included."""
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    return {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}


def circles(graph: Imports) -> set[frozenset[str]]:
    """Groups of nodes that reach each other (strongly connected components)."""

    def reachable(start: str) -> set[str]:
        found: set[str] = set()
        waiting = [start]
        while waiting:
            for target in graph.get(waiting.pop(), ()):
                if target not in found:
                    found.add(target)
                    waiting.append(target)
        return found

    reached = {node: reachable(node) for node in graph}
    return {frozenset(other for other in reached[node] if node in reached.get(other, ())) for node in graph if node in reached[node]}


def folder(module: str) -> str:
    """The folder of a module. Generated code belongs to the folder that contains it."""
    path = module.replace("._generated", "").split(".")
    return ".".join(path if (ROOT / "/".join(path)).is_dir() else path[:-1])


def test_circles_are_found() -> None:
    graph = {"a": ["b"], "b": ["c"], "c": ["b", "d"], "d": [], "e": ["a"]}
    assert circles(graph) == {frozenset({"b", "c"})}


def test_no_import_circle_among_files(imports: Imports) -> None:
    assert circles(imports) == set()


def test_the_product_imports_no_other_kafka_client() -> None:
    """It is installed beside the clients of its users, in any version."""
    statement = re.compile(r"^\s*(?:from|import) (?:aiokafka|kafka|confluent_kafka)\b", re.MULTILINE)
    assert [path for package in PACKAGES for path in (ROOT / package).rglob("*.py") if statement.search(path.read_text("utf-8"))] == []


def test_tests_and_their_harness_import_no_benchmark() -> None:
    """What both need belongs in `tools.harness`. The unit tests of the benchmarks are in benchmarks/tests."""
    statement = re.compile(r"^\s*(?:from|import) benchmarks\b", re.MULTILINE)
    assert [path for folder in ("tests", "tools") for path in (ROOT / folder).rglob("*.py") if statement.search(path.read_text("utf-8"))] == []


def test_no_import_circle_among_folders(imports: Imports) -> None:
    folders: dict[str, set[str]] = {}
    for module, targets in imports.items():
        if module.split(".")[0] not in LAYERED:
            continue
        folders.setdefault(folder(module), set()).update(folder(target) for target in targets if folder(target) != folder(module))
    assert circles(folders) == set()


def hand_written() -> Iterator[Path]:
    for source in SOURCES:
        for path in (ROOT / source).rglob("*.py"):
            if "_generated" not in path.parts and "_pb2" not in path.name:
                yield path


def test_no_interpreted_class_inherits_from_a_compiled_one() -> None:
    """mypyc allows it only for protocols, named tuples, enums and exceptions. In an installed broker, the first instance would raise TypeError."""
    (listed,) = re.findall(r"^COMPILED = \((.*?)^\)", (ROOT / "setup.py").read_text("utf-8"), re.MULTILINE | re.DOTALL)
    compiled = set(re.findall(r'"([\w/]+)"', listed))
    assert len(compiled) > 50
    native: set[tuple[str, str]] = set()
    for module in sorted(compiled):
        for node in ast.parse((ROOT / f"{module}.py").read_text("utf-8")).body:
            if isinstance(node, ast.ClassDef) and not node.bases:
                native.add((module.replace("/", "."), node.name))
    modules = {module for module, _ in native}
    found = []
    for path in hand_written():
        name = path.relative_to(ROOT).with_suffix("").as_posix()
        if name in compiled or name.startswith(("tests/", "benchmarks/tests/")):
            continue
        text = path.read_text("utf-8")
        if not any(f"from {module} import" in text for module in modules) or not re.search(r"class \w+\(", text):
            continue
        tree = ast.parse(text)
        imported = {
            alias.asname or alias.name: (node.module, alias.name) for node in tree.body if isinstance(node, ast.ImportFrom) for alias in node.names
        }
        found += [
            f"{name}.py: {node.name} inherits from {base.id}; add the module to COMPILED in setup.py"
            for node in ast.walk(tree)
            if isinstance(node, ast.ClassDef)
            for base in node.bases
            if isinstance(base, ast.Name) and imported.get(base.id) in native
        ]
    assert found == []
