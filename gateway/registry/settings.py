"""Compatibility levels and modes, of a subject or (None) of the whole registry. Changes return their records and their result."""

from __future__ import annotations

from typing import Any

from gateway.registry.errors import Code, RegistryError
from gateway.registry.state import CONFIG, MODE, Change, State, subject_record

LEVELS = ("NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE")
READWRITE, READONLY, READONLY_OVERRIDE, IMPORT = MODES = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")
NOT_IMPLEMENTED = ("alias", "defaultMetadata", "overrideMetadata", "defaultRuleSet", "overrideRuleSet", "validateFields", "validateRules")

Fields = dict[str, Any]


def mode_of(state: State, subject: str | None) -> str:
    overridden = state.setting(MODE, None)["mode"] == READONLY_OVERRIDE
    return READONLY_OVERRIDE if overridden else str(state.setting(MODE, subject)["mode"])


def check_writable(state: State, subject: str | None) -> None:
    if mode_of(state, subject) in (READONLY, READONLY_OVERRIDE):
        raise RegistryError(Code.NOT_PERMITTED, f"{f'Subject {subject}' if subject else 'The registry'} is in read-only mode; set the mode READWRITE")


def get(state: State, keytype: str, subject: str | None, inherit: bool) -> Fields:
    if subject is not None and not inherit and (keytype, subject) not in state.settings:
        code, what = (Code.NO_CONFIG, "compatibility") if keytype == CONFIG else (Code.NO_MODE, "mode")
        raise RegistryError(code, f"Subject '{subject}' has no {what} of its own; defaultToGlobal=true returns the one that applies")
    return state.setting(CONFIG, subject) if keytype == CONFIG else {"mode": mode_of(state, subject)}


def set_config(state: State, subject: str | None, body: Fields) -> tuple[list[Change], Fields]:
    """Fields that `body` leaves out keep their values."""
    check_writable(state, subject)
    for name in NOT_IMPLEMENTED:
        if body.get(name):
            raise RegistryError(Code.INVALID_CONFIG, f"{name} is not implemented in this registry; leave it out")
    given: Fields = {}
    for name, kind in (("normalize", bool), ("validateNewSchemas", bool), ("compatibilityGroup", str)):
        if name in body:
            if not isinstance(body[name], kind):
                raise RegistryError(Code.INVALID_CONFIG, f"{name} must be {'true or false' if kind is bool else 'a text'}")
            given[name] = body[name]
    if "compatibilityPolicy" in body:
        given["compatibilityPolicy"] = _choice(body["compatibilityPolicy"], ("STRICT", "LENIENT"), Code.INVALID_CONFIG, "compatibility policy")
    stored = state.settings.get((CONFIG, subject), {}) | given
    level = body.get("compatibility", body.get("compatibilityLevel"))
    if level is not None or not given:
        given["compatibility"] = stored["compatibilityLevel"] = _choice(level, LEVELS, Code.INVALID_CONFIG, "compatibility level")
    return [subject_record(CONFIG, subject, stored)], given


def set_mode(state: State, subject: str | None, body: Fields, force: bool) -> tuple[list[Change], Fields]:
    mode = _choice(body.get("mode"), MODES, Code.INVALID_MODE, "mode")
    if mode == IMPORT != mode_of(state, subject) and not force and state.all([subject] if subject else state.subjects):
        raise RegistryError(Code.NOT_PERMITTED, "There are schemas already, whose ids may collide with imported ones; to import anyway, use force")
    return [subject_record(MODE, subject, {"mode": mode})], {"mode": mode}


def reset(state: State, keytype: str, subject: str | None) -> tuple[list[Change], Fields]:
    """The result is the value until now."""
    if keytype == CONFIG:
        check_writable(state, subject)
    if (keytype, subject) in state.settings:
        return state.tombstones(keytype, subject), state.setting(keytype, subject)
    if subject is not None:
        raise RegistryError(Code.NO_SUBJECT, f"Subject '{subject}' not found among those with a {keytype.lower()} of their own.")
    return [], state.setting(keytype, None)


def _choice(value: object, choices: tuple[str, ...], code: Code, what: str) -> str:
    if not isinstance(value, str) or value.upper() not in choices:
        raise RegistryError(code, f"Invalid {what}; choose one of {', '.join(choices)}")
    return value.upper()
