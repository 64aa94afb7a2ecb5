"""Values from configuration files and from the metadata, which an earlier release may have accepted: what acts, and the warning about it.

A request that sets such a value is refused. A node that finds one starts, and neither deletes records nor admits clients because of it.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from broker.settings.definition import SettingDefinition, SettingValue, parse
from chronik._kafka.errors import KafkaError
from chronik._kafka.security.credentials import MECHANISMS, OAUTHBEARER, SHA_256, SHA_512

_LOCKING = ("max.connections", "sasl.enabled.mechanisms")


def configured_value(definition: SettingDefinition, text: str) -> tuple[SettingValue, str]:
    """The typed value, and a warning if it does not act as written, else "". Raises KafkaError(INVALID_CONFIG)."""
    try:
        value = parse(definition, text)
    except KafkaError:
        found = _substitute(definition.name, parse(replace(definition, valid=None), text))
        if found is None:
            raise
        value, why = found
    else:
        ceiling = definition.ceiling
        why = ceiling.why if ceiling is not None and isinstance(value, int) and value > ceiling.value else ""
    return value, why and f"{definition.name}={text.strip()} {why}"


def stored_value(definition: SettingDefinition, text: str) -> tuple[SettingValue, str]:
    """The same for a value in the metadata; None if it is ignored. No substitute locks clients out, because it takes a client to correct it."""
    with suppress(KafkaError):
        return (parse(definition, text), "") if definition.name in _LOCKING else configured_value(definition, text)
    return None, f"{definition.name} is stored with a value that is not valid, and is ignored; correct it with chronik config set"


def _substitute(name: str, value: SettingValue) -> tuple[SettingValue, str] | None:
    match name, value:
        case "log.retention.ms" | "log.retention.minutes" | "log.retention.hours", 0:
            return -1, "would delete records at once, so they are kept for ever instead; write a time, or -1"
        case "compression.gzip.level", 0:
            return -1, "is not a level, so the default one is used; write 1 to 9"
        case "replica.selector.class", _:
            return "", "cannot run here, so consumers read from leaders; write RackAwareReplicaSelector, or remove it"
        case "max.connections", 0:
            return 0, "refuses all clients; remove it to admit them"
        case "max.connection.creation.rate", 0:
            return 0, ""  # not implemented, which has its own warning
        case "sasl.enabled.mechanisms", tuple(names):
            usable = tuple(one for one in MECHANISMS if one in map(str.upper, names)) or (SHA_256, SHA_512)
            text = f"names a mechanism that is not implemented. Clients must log in with {' or '.join(usable)}"
            if OAUTHBEARER in names:
                text += f" ({OAUTHBEARER} needs the section [oauth])"
            return usable, f"{text}; remove the setting if they need not (docs/guides/logins.md)"
        case "connection.failed.authentication.delay.ms", int(delay_ms) if delay_ms > 0:
            return 60_000, "is too long, so 60000 is used"
    return None
