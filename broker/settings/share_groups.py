"""Settings of share groups (KIP-932) and their dead-letter topics (KIP-1191)."""

from __future__ import annotations

import re
from collections.abc import Mapping

from broker.settings.definition import Choices, Form, Range, SettingType
from broker.settings.group_kind import KindSettings
from chronik._jobs.limits import DECLARED, KEY_CONCURRENCY, KEY_LATEST, RATE, RATE_EXAMPLES, RATE_SETTING_PATTERN, UNLIMITED
from chronik._jobs.settings import KEEPS_FAILED, PAUSED_TOPICS
from chronik._jobs.settings import KEY_ORDER as KEY_ORDER
from chronik._jobs.settings import RETENTION_HOLD as RETENTION_HOLD
from chronik._jobs.settings import TAKES_LETTERS as TAKES_LETTERS
from chronik._jobs.settings import TOPIC_GROUP as TOPIC_GROUP

OFFSET_RESET = "share.auto.offset.reset"
INDEX_PREFIX = "__letters."
"""No share group may have it; see `broker.shares.base.topics`."""
LETTERS = INDEX_PREFIX
"""A dead-letter index has this name while its position is copied, because its own name has the id of its topic."""
_T = SettingType
_DURATION = r"(?i:P(?=.)(?:([0-9]{1,9})D)?(?:T(?=.)(?:([0-9]{1,9})H)?(?:([0-9]{1,9})M)?(?:([0-9]{1,12}(?:\.[0-9]{0,9})?)S)?)?)"
_BY_DURATION = f"by_duration:{_DURATION}"


def reset_duration_ms(reset: str) -> int | None:
    """The duration in a value of share.auto.offset.reset; None for earliest and latest."""
    found = re.fullmatch(_BY_DURATION, reset)
    if found is None:
        return None
    days, hours, minutes, seconds = (float(part or 0) for part in found.groups())
    return round((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000)


def _limit(name: str, doc: str, pattern: str, shown: str) -> None:
    """Define the two settings of a limit; see `chronik._jobs.limits`."""
    valid = Form(rf"(?:[a-zA-Z0-9._-]{{1,249}}:)?(?:{pattern})", f"{shown}, with TOPIC: before it for one topic")
    SHARE.group_only(name, _T.LIST, "", doc, valid, acts=True)
    SHARE.group_only(name + DECLARED, _T.LIST, "", f"What workers have declared. It holds where {name} has no entry.", valid, acts=True)


SHARE = KindSettings("share")
SHARE.sessions(acts=True)
SHARE.assignment_interval(unneeded=True)
SHARE.inherited(
    "share.record.lock.duration.ms", _T.INT, "30000", "Time that a member has to acknowledge a record.", Range(1000), (15_000, 60_000), acts=True
)
SHARE.inherited("share.delivery.count.limit", _T.INT, "5", "A record is given up after so many deliveries.", Range(2, 25), (2, 10), acts=True)
SHARE.inherited("share.partition.max.record.locks", _T.INT, "2000", "Records in flight per partition.", Range(100, 10_000), (100, 4000), acts=True)
SHARE.group_only(
    OFFSET_RESET,
    _T.STRING,
    "latest",
    "Where the group begins in a partition that it has not read: latest, earliest, or by_duration:PT1H for an hour ago.",
    Form(f"latest|earliest|{_BY_DURATION}", "latest, earliest or by_duration:PnDTnHnMn.nS"),
    acts=True,
)
SHARE.group_only(
    "share.isolation.level",
    _T.STRING,
    "read_uncommitted",
    "With read_committed, records of open and aborted transactions are not delivered.",
    Choices(("read_committed", "read_uncommitted")),
    acts=True,
)
SHARE.group_only(
    "share.redelivery.backoff.ms", _T.INT, "0", "Wait after the first failed delivery; doubles with each further one.", Range(0), acts=True
)
SHARE.group_only("share.redelivery.backoff.max.ms", _T.INT, "900000", "The wait after a failed delivery stops growing here.", Range(0), acts=True)
SHARE.group_only(RETENTION_HOLD, _T.BOOLEAN, "false", "Retention keeps the records that the group has not finished.", acts=True)
SHARE.group_only(KEY_ORDER, _T.BOOLEAN, "false", "A record is delivered only when the earlier records of its key are finished.", acts=True)
_limit(
    RATE,
    "Jobs that may begin in a time, on all members together.",
    f"{RATE_SETTING_PATTERN}|{UNLIMITED}",
    f"none, a rate {RATE_EXAMPLES}, or one with a burst such as 1000/d/burst50",
)
_limit(KEY_CONCURRENCY, "Keys take turns, and so many records of each are out at most.", f"[1-9][0-9]{{0,3}}|10000|{UNLIMITED}", "none or 1 to 10000")
_limit(KEY_LATEST, "Only the newest due record of a key is delivered; older ones are finished.", "true|false", "true or false")
SHARE.group_only(PAUSED_TOPICS, _T.LIST, "", "Topics of which members get no records; * pauses all.", acts=True)
SHARE.group_only(KEEPS_FAILED, _T.BOOLEAN, "false", "Failed tasks of Celery and Taskiq become dead letters, and can be resent.", acts=True)
SHARE.group_only("share.renew.acknowledge.enable", _T.BOOLEAN, "true", "Members may renew their locks.", acts=True)
SHARE.group_only(
    "errors.deadletterqueue.topic.name",
    _T.STRING,
    "",
    "Topic for records that are rejected or given up; empty = none.",
    Form(r"(?!__|\.\.?\Z)[a-zA-Z0-9._-]{0,249}", "empty, or the name of a topic that does not begin with __"),
    acts=True,
)
SHARE.group_only("errors.deadletterqueue.copy.record.enable", _T.BOOLEAN, "false", "Dead letters contain key and value of the record.", acts=True)
SHARE.broker_only("errors.deadletterqueue.topic.name.prefix", _T.STRING, "dlq.", "Names of dead-letter topics must begin with this.", acts=True)
SHARE.broker_only("errors.deadletterqueue.auto.create.topics.enable", _T.BOOLEAN, "false", "Create missing dead-letter topics.", acts=True)
SHARE.broker_only("group.share.max.size", _T.INT, "200", "Maximum number of members of a share group.", Range(1, 1000), acts=True)
SHARE.broker_only("group.share.max.share.sessions", _T.INT, "2000", "Maximum number of share sessions on a broker.", Range(1), acts=True)
SHARE.broker_only("group.share.assignors", _T.LIST, "simple", "Assignor of share groups.")


def groups_with_letters_in(topic: str, group_configs: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Return the groups that have this dead-letter topic."""
    return sorted(group for group, configs in group_configs.items() if configs.get("errors.deadletterqueue.topic.name", "").strip() == topic)


def enables_letters(configs: Mapping[str, str]) -> bool:
    """Return whether a topic with these settings is a dead-letter topic."""
    return configs.get(TAKES_LETTERS, "").strip().lower() == "true"
