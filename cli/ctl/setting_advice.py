"""Advice for settings that a broker refuses. The broker's own texts are Kafka's, because clients and their tests compare them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from difflib import get_close_matches

from broker.metadata.operations.named_configs import NAMED_RESOURCES
from broker.settings import BROKER_SETTINGS, TOPIC_SETTINGS
from chronik._values.duration import read_duration_ms
from chronik._values.size import read_size

_UNKNOWN = re.compile(r"Unknown (?P<kind>[\w -]+?) config(?:uration)?(?: name)?: (?P<name>\S+)")
_NO_NUMBER = re.compile(r"Invalid value (?P<value>.*) for configuration (?P<name>\S+): Not a number of type (?:LONG|INT)")
_UNITS_MS = {"ms": 1, "seconds": 1000, "minutes": 60_000, "hours": 3_600_000}


def advice_for(refusal: str) -> str:
    """Return what to write instead, or ""."""
    unknown = _UNKNOWN.search(refusal)
    if unknown:
        of_others = [name for resources in NAMED_RESOURCES.values() for name in resources.definitions]
        return _suggestion(unknown["name"], TOPIC_SETTINGS if unknown["kind"] == "topic" else of_others)
    no_number = _NO_NUMBER.search(refusal)
    return _as_number(no_number["name"], no_number["value"]) if no_number else ""


def warning_for_broker(name: str) -> str:
    """Return a warning if `name` looks like a mistyped setting, or "". Brokers store any name, as in Kafka."""
    is_known = name in BROKER_SETTINGS or name.startswith("listener.name.")
    suggestion = "" if is_known else _suggestion(name, BROKER_SETTINGS, cutoff=0.85)
    return suggestion and f"Chronik has no broker setting {name}; {suggestion}"


def _suggestion(name: str, known: Iterable[str], cutoff: float = 0.6) -> str:
    return "".join(f"did you mean {one}?" for one in get_close_matches(name, list(known), 1, cutoff))


def _as_number(name: str, value: str) -> str:
    words = name.split(".")
    try:
        if "bytes" in words:
            return f"it takes a number of bytes, so write {name}={read_size(value)}"
        if words[-1] in _UNITS_MS:
            number, rest = divmod(read_duration_ms(value), _UNITS_MS[words[-1]])
            unit = "milliseconds" if words[-1] == "ms" else words[-1]
            return f"write a whole number of {unit}" if rest else f"it takes a number of {unit}, so write {name}={number}"
    except ValueError:
        return "write a whole number"
    return "write a whole number"
