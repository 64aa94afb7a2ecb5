"""Finds the entries of a group's limits that have no effect, such as one for a misspelt topic.

Brokers accept them, because an operator may set a limit before the first worker starts.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from difflib import get_close_matches
from typing import Any

from chronik._jobs.limits import DECLARED, KEY_CONCURRENCY, KEY_LATEST, RATE, Entry, entry_for, read_entries
from chronik._jobs.settings import KEY_ORDER
from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, ClientError, ignoring
from chronik._kafka.errors import ErrorCode

_LIMITS = (RATE, KEY_CONCURRENCY, KEY_LATEST)


def idle_limits_after(client: Client, kind: str, name: str, changed: Collection[str]) -> list[str]:
    """Return the warnings for a change of settings that was just made. Settings other than a group's limits cost no request."""
    limits = [setting for setting in changed if setting in _LIMITS]
    if kind != "group" or not limits:
        return []
    try:
        with ignoring(ErrorCode.GROUP_ID_NOT_FOUND):
            group = groups.describe(client, name)
            if group["type"] == "share":
                return idle_limits(client, group)
            return [f"{setting} has no effect: it is for share groups, and the type of {name} is {group['type']}" for setting in limits]
    except ClientError as error:
        return [f"it is unknown whether {', '.join(limits)} has an effect: {error}"]
    return [f"{setting} has no effect yet: there is no group {name}; check its name, or start a worker" for setting in limits]


def idle_limits(client: Client, group: Mapping[str, Any]) -> list[str]:
    """Return a sentence for each entry without an effect. `group` is a share group from `groups.describe`. Raises ClientError."""
    settings = topics.setting_values(client, "group", group["group"])
    used = {one["topic"] for one in group["partitions"]}
    others = {entry.topic for name in _LIMITS for entry in read_entries(settings.get(name, ""))} - used - {""}
    if others:
        used |= {one.name for one in client.metadata(others).topics if one.error_code in DENIED}  # the group may read what this user cannot see
    return idle_entries(settings, sorted(used))


def idle_entries(settings: Mapping[str, str], used: Sequence[str]) -> list[str]:
    """Judge the operator's entries for a group that has the topics `used`. Workers declare limits only for topics that they read."""
    found = []
    for name in _LIMITS:
        entries = read_entries(settings.get(name, ""))
        for place, entry in enumerate(entries):
            is_replaced = any(later.topic == entry.topic for later in entries[place + 1 :])
            reason = "a later entry replaces it" if is_replaced else _why_idle(name, entry, settings, used)
            if reason:
                found.append(f"{name}={entry} has no effect: {reason}")
    return found


def _why_idle(name: str, entry: Entry, settings: Mapping[str, str], used: Sequence[str]) -> str:
    if entry.topic and entry.topic not in used:
        near = [topic for topic in used if topic.endswith(f".{entry.topic}")] or get_close_matches(entry.topic, used, 1)
        advice = f"did you mean {near[0]}?" if near else "check its name, or start a worker for it"
        return f"the group reads no topic {entry.topic}; {advice}"
    covered = [topic for topic in used if entry_for(topic, settings[name]) == entry]
    if not covered:
        return "each topic of the group has an entry of its own" if used else "the group reads no topic"
    allows_several = name == KEY_CONCURRENCY and entry.value.isdigit() and int(entry.value) > 1
    if allows_several and all(_runs_one_of_a_key(topic, settings) for topic in covered):
        return f"{KEY_ORDER} or {KEY_LATEST} lets only one job of a key run at a time"
    return ""


def _runs_one_of_a_key(topic: str, settings: Mapping[str, str]) -> bool:
    latest = entry_for(topic, settings.get(KEY_LATEST, ""), settings.get(KEY_LATEST + DECLARED, ""))
    return settings.get(KEY_ORDER, "").lower() == "true" or (latest is not None and latest.value == "true")
