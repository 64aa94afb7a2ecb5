"""Finds out whether the libraries of an extra are installed, without importing them, and says how to install them.

Chronik is on no package index, so the advice is never `pip install chronik[sql]`. It names the libraries, or the sources of this installation.
"""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec
from pathlib import Path

from chronik import _origin

_PROTOBUF = {"google.protobuf": "protobuf>=6.31.1", "google.type": "googleapis-common-protos>=1.70"}
_JSON_SCHEMA = {"jsonschema": "jsonschema>=4.23", "referencing": "referencing>=0.35"}
_TIME_ZONES = {"tzdata": "tzdata"} if sys.platform == "win32" else {}
_SCHEDULES = {"cronsim": "cronsim>=2.9", **_TIME_ZONES}
_UVLOOP = {} if sys.platform == "win32" else {"uvloop": "uvloop>=0.22.1"}
_AIOFASTNET = {"aiofastnet": "aiofastnet>=1.2"} if sys.platform == "linux" else {}
_RE2 = {} if sys.platform == "darwin" else {"re2": "google-re2>=1.1.20251105"}
_SQL = {"duckdb": "duckdb>=2.0.1", "pyarrow": "pyarrow>=26", **_TIME_ZONES, **_PROTOBUF, **_JSON_SCHEMA}

EXTRAS: dict[str, dict[str, str]] = {
    "protobuf": _PROTOBUF,
    "schedules": _SCHEDULES,
    "sql": _SQL,
    "delta": {**_SQL, "deltalake": "deltalake>=1.7"},
    "celery": {"celery": "celery>=5.5"},
    "taskiq": {"taskiq": "taskiq>=0.11.17"},
    "outbox": {"psycopg": "psycopg[binary]>=3.2"},
    "server": {
        "grpc": "grpcio>=1.75.1",
        "grpc_reflection": "grpcio-reflection>=1.75.1",
        "grpc_health": "grpcio-health-checking>=1.75.1",
        "grpc_tools": "grpcio-tools>=1.75.1",
        "pydantic": "pydantic>=2.12",
        "pydantic_core": "pydantic-core>=2.41.1",
        "zstandard": "zstandard>=0.24",
        "typer": "typer>=0.16",
        "rich": "rich>=13",
        "markdown_it": "markdown-it-py>=2.2",
        "fastapi": "fastapi>=0.115.7",
        "uvicorn": "uvicorn>=0.35",
        "h11": "h11>=0.14",
        "hpack": "hpack>=4",
        "websockets": "websockets>=14",
        "psutil": "psutil>=5.9.4",
        "dotenv": "python-dotenv>=1.0",
        "obstore": "obstore>=0.12.1",
        "cryptography": "cryptography>=42",
        "jwt": "pyjwt>=2.10.1",
        "fastavro": "fastavro>=1.12.1",
        **_UVLOOP,
        **_AIOFASTNET,
        **_RE2,
        "prometheus_client": "prometheus-client>=0.20",
        **_PROTOBUF,
        **_JSON_SCHEMA,
        **_SCHEDULES,
    },
}
"""The requirements of each extra on this system, by module. A test compares them with pyproject.toml."""
_HAVE_FALLBACKS = ("uvloop", "aiofastnet", "re2")


class MissingExtraError(ModuleNotFoundError):
    """A feature needs libraries that are not installed. The message has the command that installs them."""


def require(extra: str, feature: str, *, only: str | None = None) -> None:
    """Raise MissingExtraError unless `feature` can run. The arguments are those of `missing`."""
    absent = _absent(extra, only)
    if absent:
        raise MissingExtraError(advice(extra, feature, only=only), name=absent[0])


def missing(extra: str, feature: str, *, only: str | None = None) -> str | None:
    """Return None if `feature` can run, and otherwise a message that says what to install. It searches the disk, so do not call it for each record.

    `feature` is the subject of the message, as in "SQL". `only` names a module, if the feature needs no more of the extra.
    """
    return advice(extra, feature, only=only) if _absent(extra, only) else None


def advice(extra: str, feature: str, *, only: str | None = None) -> str:
    """Return the message of `missing`, for a caller whose import has failed."""
    from chronik._base.place import how_to_install  # an earlier import of `_base` would decide whether this process runs compiled

    requirements = list(_needed(extra, only).values())
    if extra == "server" and only is None:
        sources = _origin.sources(Path(__file__).parents[1])
        if sources is not None:
            requirements = [f"chronik[server] @ {sources}"]  # shorter than its two dozen libraries
    part = "" if only is None else f"{only}, which is in "
    remedy = how_to_install(extra, machine=f"run: {shlex.join([*_installer(), *requirements])}")
    return f"{feature} needs {part}the extra chronik[{extra}]. To install it, {remedy}"


def _needed(extra: str, only: str | None) -> dict[str, str]:
    return EXTRAS[extra] if only is None else {only: EXTRAS[extra][only]}


def _absent(extra: str, only: str | None) -> list[str]:
    optional = (*_HAVE_FALLBACKS, *_SCHEDULES) if extra == "server" else _HAVE_FALLBACKS  # only applications compute ticks
    return [module for module in _needed(extra, only) if module not in optional and not _is_installed(module)]


def _is_installed(module: str) -> bool:
    try:
        return find_spec(module) is not None
    except ModuleNotFoundError:  # its parent package
        return False
    except ValueError:  # it is imported, but has no spec, like a mock
        return True


def _installer() -> list[str]:
    if _is_installed("pip"):
        return [sys.executable, "-m", "pip", "install"]
    return ["uv", "pip", "install", "--python", sys.executable]
