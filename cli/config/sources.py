"""Reads the configuration file and the environment into `Settings`."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from broker.config import Key, Kind
from broker.settings import BROKER_SETTINGS
from chronik._values.properties import parse_properties
from chronik._values.text import bare, read_text_file
from cli.config.equivalents import advice_on
from cli.config.kafka_settings import is_kafka_setting
from cli.config.keys import KEYS, SECTIONS
from cli.config.settings import ConfigError, Settings, nearest

DEFAULT_FILE = Path("/etc/chronik/chronik.toml")

_ENV_PREFIX = "CHRONIK_"
_KAFKA_ENV_PREFIX = "CHRONIK_KAFKA__"
_OTHER_ENV = (
    "CHRONIK_CONFIG",
    "CHRONIK_ALLOCATOR",
    "CHRONIK_COMPILED",
    "CHRONIK_FROM_ENV_FILE",
    "CHRONIK_IN_IMAGE",
    "CHRONIK_READY_FD",
    "CHRONIK_PARENT_PID",
    "CHRONIK_TEST_FAULTS",
    "CHRONIK_STARTED_AGAIN",
    "CHRONIK_URL",
    "CHRONIK_REGISTRY_URL",
    "CHRONIK_OUTBOX_URL",
)
_SERVICE_LINK = re.compile(r"\w+_(SERVICE_(HOST|PORT\w*)=.*|PORT_\d+_(TCP|UDP)\w*=.*|PORT=(tcp|udp)://.*)")
"""NAME=value as Kubernetes sets it for each Service, also for one named chronik-kafka."""

_UNKNOWN_SHOWN_MAX = 30
_TOML_HINTS = (
    (r"[\u2018\u2019\u201c\u201d\u201e]", 'the line has typographic quotes; write plain ones (")'),
    (r"[\u00a0\u200b\u202f\ufeff\x1a]", "the line has a no-break space or another invisible character; type it again"),
    (r'"[^"]*\\', "a backslash begins an escape; write / or use single quotes"),
    (r"=\s*(True|False|TRUE|FALSE)\b", "write true and false in lower case"),
    (r"""=\s*(?!(true|false|-?[\d_]+)\s*(#|$))[^\s"'\[{]""", "texts, and numbers with a unit, need quotes"),
)


def take_file(settings: Settings, path: Path) -> None:
    """Raises ConfigError if the file cannot be read as TOML or as Kafka's server.properties."""
    try:
        text = settings.file_text = read_text_file(path, latin1=path.suffix == ".properties")
    except ValueError as error:
        raise ConfigError([str(error)]) from error
    before_sections = re.split(r"(?m)^[ \t]*\[", text, maxsplit=1)[0]
    name = next((name for name in re.findall(r"(?m)^[ \t]*([\w.]+)[ \t]*=", before_sections) if name in BROKER_SETTINGS), "")
    if path.suffix == ".properties" or (name and path.suffix != ".toml" and before_sections == text):
        _take_properties(settings, path, text)
        return
    if name:
        advice = 'end its name with .properties, or write such settings under [kafka], as in "num.partitions" = 3 (docs/reference/configuration.md)'
        raise ConfigError([f"{path} sets {name} like a server.properties file of Kafka; {advice}"])
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError([f"{path} is not valid TOML: {error}{_toml_hint(text, str(error))}"]) from error
    kafka = document.pop("kafka", {})
    if not isinstance(kafka, dict):
        settings.problems.append(f"kafka must be a section, [kafka] ({path})")
        kafka = {}
    for name, raw in _flatten(document, SECTIONS).items():
        settings.put(name, raw, str(path))
    for name, raw in _flatten(kafka, None).items():
        settings.put_kafka(name, raw, str(path))


def _take_properties(settings: Settings, path: Path, text: str) -> None:
    """Our own keys may be among Kafka's settings. An unknown name stops nothing, as in Kafka, where plugins have their own."""
    try:
        found = parse_properties(text)
    except ValueError as error:
        raise ConfigError([f"{path} {error}"]) from None
    settings.put("kafka_setup", True, str(path))
    unknown = []
    for written, (value, line) in found.items():
        name, origin = bare(written), f"{path} line {line}"
        if name in KEYS:
            settings.put(name, value.strip(), origin)
        elif is_kafka_setting(name):
            settings.properties[name] = value.strip(), origin
        else:
            unknown.append((name, origin))
    if unknown and len(unknown) == len(found):
        raise ConfigError([f"{path} has no setting of a Kafka broker; write lines such as node.id=1"])
    for name, origin in unknown[:_UNKNOWN_SHOWN_MAX]:
        if found.get(name, ("",))[0] and re.fullmatch(r"[a-z][a-z0-9._-]{0,200}", name):
            settings.warnings.append(f"{name} is unknown and ignored ({origin}){nearest(name, [*BROKER_SETTINGS, *KEYS])}")
        else:  # it may be a part of a secret
            settings.warnings.append(f"{origin} is no setting and is ignored; to continue a value, end the line before with a backslash")
    if len(unknown) > _UNKNOWN_SHOWN_MAX:
        settings.warnings.append(f"{len(unknown) - _UNKNOWN_SHOWN_MAX} more unknown names in {path} are ignored")


def _toml_hint(text: str, error: str) -> str:
    """The likely cause. The line itself is not shown, because it may hold a secret."""
    number = re.search(r"at line (\d+)", error)
    line = text.split("\n")[int(number[1]) - 1 if number else -1][:1000]
    return next((f"; {hint}" for pattern, hint in _TOML_HINTS if re.search(pattern, line)), "")


def _flatten(table: Mapping[str, Any], sections: Iterable[str] | None, prefix: str = "") -> dict[str, Any]:
    """Values of nested tables by dotted name. Only tables in `sections` are flattened (None: all)."""
    flat: dict[str, Any] = {}
    for name, raw in table.items():
        full = prefix + name
        if isinstance(raw, dict) and (sections is None or full in sections):
            flat.update(_flatten(raw, sections, full + "."))
        else:
            flat[full] = raw
    return flat


def take_environment(settings: Settings, env: Mapping[str, str]) -> None:
    env = {name: text for name, text in env.items() if not is_service_link(name, text)}
    known = {*_OTHER_ENV, *map(own_variable, BROKER_SETTINGS)}
    for key in KEYS.values():
        known.update(key.env_names)
        for name in reversed(key.env_names):
            if _is_set(key, env.get(name, "")):
                settings.put(key.name, env[name], f"environment {name}", optional=not name.startswith(_ENV_PREFIX))
    for name in sorted(env):
        if setting := setting_name(name, _KAFKA_ENV_PREFIX):
            settings.put_kafka(setting, env[name], f"environment {name}")
        elif name not in known and _is_meant_for_a_node(name) and (advice := advice_on(name.removeprefix(_ENV_PREFIX))):
            settings.warnings.append(f"environment variable {name} is ignored: {advice}")
        elif name.startswith(_ENV_PREFIX) and name not in known:
            settings.warnings.append(f"environment variable {name} is unknown and ignored{nearest(name, known)}")
        elif name.startswith("\ufeff" + _ENV_PREFIX):
            settings.warnings.append(f"environment variable {name[1:]} is ignored: its file begins with a byte order mark; save it without one")


def _is_meant_for_a_node(variable: str) -> bool:
    """The last two belong to the same family as CLUSTER_WORKERS, which acts."""
    return variable.startswith((_ENV_PREFIX, "WORKER_POOL_", "ENABLE_WORKER_VALIDATION"))


def is_service_link(variable: str, text: str) -> bool:
    return _SERVICE_LINK.fullmatch(f"{variable}={text}") is not None


def own_variable(setting: str) -> str:
    """The variable that sets one of Kafka's settings. As in Kafka's images, _ is a dot, __ an underscore and ___ a hyphen."""
    return _KAFKA_ENV_PREFIX + setting.replace("_", "__").replace("-", "___").replace(".", "_").upper()


def setting_name(variable: str, prefix: str) -> str:
    name = variable.removeprefix(prefix).lower().replace("_", ".").replace("...", "-").replace("..", "_")
    return name if variable.startswith(prefix) and variable.isupper() and "." not in variable and is_kafka_setting(name) else ""


def _is_set(key: Key, text: str) -> bool:
    """An empty variable is unset, also with the quotes or the CR of its file. A directory of that name may hold data, though."""
    return bool(text.strip() if key.secret else bare(text)) or (key.kind is Kind.PATH and os.path.lexists(text))
