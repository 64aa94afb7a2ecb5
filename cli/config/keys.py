"""Collects the keys from the fields that declare them, and parses their values."""

from __future__ import annotations

import re
from dataclasses import is_dataclass
from typing import Any

from broker import config
from broker.config import WORKERS_MAX, Key, Kind, Value, keys_of
from broker.io.log_levels import parse_levels
from chronik._values.address import read_address, split_list
from chronik._values.duration import read_duration_ms
from chronik._values.size import read_size
from chronik._values.text import bare
from cli.config.inputs import Inputs


def _place(key: Key) -> tuple[int, str]:
    section = key.name.rpartition(".")[0]
    return (*_ORDER, section).index(section), section


_ORDER = ("", "kafka_tls", "oauth", "admin", "audit", "cluster", "cluster.raft", "cluster.network", "cluster.storage")
"""These sections are printed first."""

DECLARED: dict[object, dict[str, Key]] = {
    one: keys_of(one) for one in (Inputs, *vars(config).values()) if isinstance(one, type) and is_dataclass(one)
}
"""The keys of each class, by the name of their field."""
KEYS = {key.name: key for key in sorted((key for keys in DECLARED.values() for key in keys.values()), key=_place)}
SECTIONS = {name.rpartition(".")[0] for name in KEYS if "." in name}

NODE_TLS_KEYS = ("cluster.network.tls_cert_file", "cluster.network.tls_key_file", "cluster.network.tls_ca_file")
"""All or none of them are set."""

_TRUE = ("true", "yes", "on", "1")
_FALSE = ("false", "no", "off", "0")


_UNITS = {Kind.SIZE: " bytes", Kind.MS: " ms", Kind.SECONDS: " s"}


def read_value(key: Key, raw: Any) -> Value:
    """Parse a value from the file (typed), the environment or a flag (text). The text of a ValueError continues the key's name."""
    match key.kind:
        case Kind.BOOL:
            return _read_bool(raw)
        case Kind.INT | Kind.SIZE | Kind.MS | Kind.SECONDS:
            number = _read_number(raw, key.kind)
            if not key.low <= number <= key.high:
                raise ValueError(f"is {number}{_UNITS.get(key.kind, '')}, but must be from {key.low} to {key.high}")
            return number
        case Kind.LIST:
            return _read_list(raw)
        case Kind.COUNT:
            return _read_count(bare(str(raw)).lower())
    if not isinstance(raw, str):
        raise ValueError(f"must be {key.kind.value} in quotes" + ("" if key.secret else f", not {raw!r}"))
    return raw if key.secret or key.kind is Kind.PATH else _read_text(key, bare(raw))  # `load` reads these two


def _read_text(key: Key, text: str) -> str:
    if key.kind is Kind.LEVELS:
        try:
            parse_levels(text)
        except ValueError as error:
            raise ValueError(str(error).removeprefix("log ")) from None
    if key.kind is Kind.HOST and text:
        address = read_address(text, 0)
        if address.port or address.scheme:
            raise ValueError(f"is {text!r}, but must be only the host, {address.host!r}; the port is {key.name.replace('host', 'port')}")
        return address.host
    if key.choices and text.lower() not in key.choices:
        raise ValueError(f"is {text!r}, but must be one of {', '.join(key.choices)}")
    return text.lower() if key.choices else text


def _read_bool(raw: Any) -> bool:
    text = bare(str(raw)).lower()
    if text not in _TRUE + _FALSE:
        raise ValueError(f"must be {Kind.BOOL.value}, not {raw!r}")
    return text in _TRUE


def _read_number(raw: Any, kind: Kind) -> int:
    if isinstance(raw, int) and not isinstance(raw, bool):
        return raw
    if isinstance(raw, str):
        if re.fullmatch(r"-?\d{1,23}", bare(raw)):
            return int(bare(raw))
        if kind is Kind.SIZE:
            return read_size(raw)
        if kind is Kind.MS:
            return read_duration_ms(raw)
        if kind is Kind.SECONDS and not (span_ms := read_duration_ms(raw)) % 1000:
            return span_ms // 1000
    raise ValueError(f"must be {kind.value}, not {raw!r}")


def _read_count(text: str) -> str:
    if text != "auto" and not (text.isdecimal() and 1 <= int(text[:24]) <= WORKERS_MAX):
        raise ValueError(f"is {text!r}, but must be {Kind.COUNT.value} from 1 to {WORKERS_MAX}")
    return text


def _read_list(raw: Any) -> tuple[str, ...]:
    texts = [raw] if isinstance(raw, str) else raw
    if not isinstance(texts, list | tuple) or not all(isinstance(text, str) for text in texts):
        raise ValueError(f"must be {Kind.LIST.value}, not {raw!r}")
    return tuple(item for text in texts for item in split_list(re.sub(r" ?([@:]) ?", r"\1", text)))
