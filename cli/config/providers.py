"""Replaces the placeholders of Kafka's `config.providers`. Errors never quote a value, which may be a secret."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path

from broker.settings.endpoints import items
from chronik._values.properties import parse_properties
from chronik._values.text import read_text_file

_PLACEHOLDER = re.compile(r"\$\{([\w.-]+):(?:([^}:]*):)?([^}]*)\}")
_PACKAGES = re.compile(r"\A(org\.apache\.kafka\.common\.config\.provider|io\.strimzi\.kafka)\.")


def with_provided(text: str, given: Mapping[str, str], env: Mapping[str, str]) -> str:
    """`given`: all of Kafka's settings. Raises ValueError for a placeholder without a value, which could otherwise become a password."""
    if "config.providers" not in given:
        return text
    return _PLACEHOLDER.sub(lambda found: _provide(found[1], found[2] or "", found[3], given, env), text)


def _provide(provider: str, path: str, key: str, given: Mapping[str, str], env: Mapping[str, str]) -> str:
    prefix = f"config.providers.{provider}."
    if provider not in items(given["config.providers"]):
        raise ValueError("its provider is not listed; add it to config.providers")
    allowed = items(given.get(prefix + "param.allowed.paths", ""))
    match _PACKAGES.sub("", given.get(prefix + "class", "")):
        case "EnvVarConfigProvider":
            return _variable(env, key, given.get(prefix + "param.allowlist.pattern", ".*"))
        case "FileConfigProvider":
            found = parse_properties(_read(Path(path), allowed))
            if key not in found:
                raise ValueError(f"{path} has no key {key}; add it")
            return found[key][0]
        case "DirectoryConfigProvider":
            if "/" in key:
                raise ValueError("its key has a slash; write ${provider:directory:file}")
            return _read(Path(path, key), allowed)
    raise ValueError(f"{prefix}class is unset or not implemented; use Kafka's EnvVarConfigProvider, FileConfigProvider or DirectoryConfigProvider")


def _variable(env: Mapping[str, str], name: str, pattern: str) -> str:
    try:
        if not re.fullmatch(pattern, name):
            raise ValueError(f"allowlist.pattern does not allow the variable {name}")
    except re.error as error:
        raise ValueError(f"allowlist.pattern is no regular expression: {error}") from None
    if name not in env:
        raise ValueError(f"the variable {name} is not set")
    return env[name]


def _read(path: Path, allowed: list[str]) -> str:
    if allowed and not any(Path(os.path.realpath(path)).is_relative_to(os.path.realpath(one)) for one in allowed):
        raise ValueError(f"{path} is outside allowed.paths")
    return read_text_file(path)
