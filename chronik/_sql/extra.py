"""Finds out whether the extra `chronik[sql]` is installed, without importing it."""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec

from chronik._base.place import how_to_install

REQUIREMENTS = {"duckdb": "duckdb>=2.0.1", "pyarrow": "pyarrow>=26"}
"""Those of the extra in pyproject.toml, by module."""
if sys.platform == "win32":
    REQUIREMENTS["tzdata"] = "tzdata"  # without it, Python knows no time zone there


def missing() -> str | None:
    """None if queries can run; otherwise a message with the command that installs what they need.

    The command names the libraries. `pip install chronik[sql]` would ask an index for Chronik, which is on none, or build it again.
    """
    if all(map(find_spec, REQUIREMENTS)):
        return None
    command = _installing(REQUIREMENTS)
    with_chronik = "pip install '.[sql]' in a clone, or pip install 'chronik[sql] @ git+URL'"
    advice = how_to_install("sql", machine=f"run: {command} (a new installation gets them by {with_chronik})")
    return f"SQL needs DuckDB and pyarrow, the extra chronik[sql]. {_sentence(advice)}"


def missing_for_export() -> str | None:
    """The same for the extra `chronik[delta]`."""
    needed = REQUIREMENTS | {"deltalake": "deltalake>=1.7"}
    if all(map(find_spec, needed)):
        return None
    advice = how_to_install("delta", machine=f"run: {_installing(needed)}")
    return f"export needs deltalake, the extra chronik[delta]. {_sentence(advice)}"


def _sentence(text: str) -> str:
    return text[0].upper() + text[1:]


def _installing(requirements: dict[str, str]) -> str:
    installer = [sys.executable, "-m", "pip", "install"] if find_spec("pip") else ["uv", "pip", "install", "--python", sys.executable]
    return shlex.join([*installer, *requirements.values()])
