"""Log levels of the targets chronik_raft, chronik_cluster and chronik_server: parsed from text, read and changed at run time."""

from __future__ import annotations

import logging

TRACE = 5
RAFT, CLUSTER, SERVER = "chronik_raft", "chronik_cluster", "chronik_server"
TARGETS = (RAFT, CLUSTER, SERVER)
LIBRARIES = ("asyncio", "concurrent", "fastapi", "grpc", "uvicorn", "websockets")
LEVELS = {
    "trace": TRACE,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "warning": logging.WARNING,
    "error": logging.ERROR,
    "off": logging.CRITICAL + 10,
}


def parse_levels(text: str) -> dict[str, int]:
    """Parse a list like "info,chronik_raft=trace" to levels by target; "" is the default target. Raises ValueError with the wrong part."""
    levels: dict[str, int] = {}
    for part in filter(None, (item.strip() for item in text.split(","))):
        target, equals, level = (piece.strip() for piece in part.rpartition("="))
        if equals and not target:
            raise ValueError(f"log part '{part}' has no target; write target=level, as in chronik_raft=debug")
        if level.lower() not in LEVELS:
            if equals or level not in TARGETS:
                raise ValueError(f"log level '{level}' is unknown; levels are {', '.join(LEVELS)}")
            target, level = level, "trace"  # a target alone enables all its levels, as in RUST_LOG
        levels.update(dict.fromkeys(_targets_meant(target), LEVELS[level.lower()]))
    return levels


def _targets_meant(typed: str) -> tuple[str, ...]:
    name = typed.lower().replace("-", "_")
    if name == "chronik":
        return TARGETS
    return tuple(target for target in TARGETS if target in (name, f"chronik_{name}")) or (typed,)


def why_without_effect(levels: dict[str, int]) -> str:
    """Names the first target under which nothing logs; "" if there is none."""
    unknown = [target for target in levels if target not in ("", *TARGETS) and target.partition(".")[0] not in LIBRARIES]
    return f"nothing logs under the target {unknown[0]!r}; targets are {', '.join(TARGETS)}" if unknown else ""


def set_levels(levels: dict[str, int]) -> None:
    """Apply parsed levels. The default target "" applies to our targets that are not named."""
    for target in TARGETS:
        if target in levels or "" in levels:
            logging.getLogger(target).setLevel(levels.get(target, levels.get("", logging.INFO)))
    for target, level in levels.items():
        if target and target not in TARGETS:
            logging.getLogger(target).setLevel(level)


def current_levels() -> dict[str, str]:
    names = {level: name for name, level in reversed(LEVELS.items())}
    return {target: names.get(logging.getLogger(target).getEffectiveLevel(), "info") for target in TARGETS}
