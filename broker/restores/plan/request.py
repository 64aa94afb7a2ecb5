"""An operator's request to restore a topic, and the checks that need no backup. Pure. The checks raise Refused."""

from __future__ import annotations

from itertools import count
from typing import NamedTuple

from broker.metadata.builder import INTERNAL_TOPICS
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, is_finalized, not_finalized_text
from broker.metadata.operations.renaming import check_replaceable
from broker.metadata.operations.restores import FEATURE, KEEPING, REPLACING
from broker.metadata.restores import running_restores
from broker.metadata.topic_names import TOPIC_NAME_LENGTH_MAX, check_topic_name, folded
from broker.refused import Refused
from chronik._kafka.errors import KafkaError


class RestoreRequest(NamedTuple):
    """A request to restore one topic. The admin API and the gateways of other nodes send its fields by name."""

    topic: str
    """Name in the backup."""
    name: str | None = None
    """Name of the restored topic, if it is another one."""
    at_ms: int | None = None
    """Latest time of the backup. None: the newest backup that has the topic."""
    bytes_per_second: int = 0
    allow_stale: bool = False
    replace: bool = False
    keep_as: str | None = None
    """New name of the replaced topic."""
    keep_later: bool = False
    skip_from_ms: int | None = None
    skip_until_ms: int | None = None

    @property
    def restored_name(self) -> str:
        return self.topic if self.name is None else self.name

    @property
    def is_renamed(self) -> bool:
        return self.restored_name != self.topic

    @property
    def skipped_span(self) -> range:
        """The times whose later records are left out, in a `completed` request."""
        return range(self.skip_from_ms or 0, self.skip_until_ms or 0)


def completed(request: RestoreRequest, image: MetadataImage, now_ms: int) -> RestoreRequest:
    """Check that the flags fit together, and fill in the times and the name that the operator has left out."""
    if request.replace and request.is_renamed:
        raise Refused("invalid_request", "a topic can only replace one of its own name", "leave out --as; --keep-as names the replaced topic")
    if request.keep_as is not None and not request.replace:
        raise Refused("invalid_request", "--keep-as names the topic that is replaced", "add --replace, or leave it out")
    if request.keep_later and not request.replace:
        raise Refused("invalid_request", "--keep-later keeps records of the topic that is replaced", "add --replace, or leave it out")
    at_ms = request.skip_from_ms if request.at_ms is None else request.at_ms
    keep_as = (request.keep_as or _name_for_replaced(request.topic, image)) if request.replace else None
    return request._replace(at_ms=at_ms, keep_as=keep_as, skip_until_ms=_end_of_span(request, now_ms))


def _end_of_span(request: RestoreRequest, now_ms: int) -> int | None:
    """Return no time in the future: a transaction that is still open must be kept in all partitions."""
    if request.skip_from_ms is None and request.skip_until_ms is None:
        return None
    if not request.keep_later:
        raise Refused("invalid_request", "--skip-from and --skip-until choose among the later records", "add --keep-later, or leave them out")
    if request.skip_from_ms is None:
        raise Refused("invalid_request", "--skip-until ends a span of time", "add --skip-from")
    until_ms = now_ms if request.skip_until_ms is None else min(request.skip_until_ms, now_ms)
    if until_ms <= request.skip_from_ms:
        raise Refused("invalid_request", "the skipped span is empty", "give --skip-from a time in the past, before that of --skip-until")
    return until_ms


def _name_for_replaced(name: str, image: MetadataImage) -> str:
    """Return `orders-replaced`, or the first free one of `orders-replaced-2` and so on."""
    taken = set(map(folded, image.topics))
    endings = (f"-replaced-{number}" if number > 1 else "-replaced" for number in count(1))
    names = (name[: TOPIC_NAME_LENGTH_MAX - len(ending)] + ending for ending in endings)
    return next(one for one in names if folded(one) not in taken)


def check_possible(request: RestoreRequest, image: MetadataImage) -> None:
    """Check the feature level and the names of a `completed` request."""
    level, feature = (RELEASE_0_5, REPLACING) if request.replace else (RELEASE_0_4, FEATURE)
    if request.keep_later:
        level, feature = RELEASE_0_6, KEEPING
    if not is_finalized(image, level):
        raise Refused("older_version", not_finalized_text(level, feature), "see docs/operations/upgrade.md")
    name = request.restored_name
    for one in (request.topic, name, request.keep_as or name):
        if one in INTERNAL_TOPICS:
            raise Refused("invalid_request", f"{one} is an internal topic", "only a restore of the whole cluster brings it back")
        try:
            check_topic_name(one)
        except KafkaError as error:
            raise Refused("invalid_request", error.message, "correct the name") from error
    present = image.topics.get(name)
    if not request.replace or present is None or present.restoring:
        check_free(name, image)
        return
    if request.keep_as in image.topics:
        raise Refused("topic_exists", f"topic {request.keep_as} exists", "choose another name for the replaced topic (--keep-as)")
    try:
        check_replaceable(present)
    except KafkaError as error:
        raise Refused("invalid_request", error.message, "restore it under another name (--as)") from error


def check_free(name: str, image: MetadataImage) -> None:
    present = image.topics.get(name)
    if present is None:
        return
    for task_id, restoration in running_restores(image).items():
        if restoration.topic_id == present.topic_id:
            raise Refused("topic_exists", f"task {task_id} is restoring {name} already", "wait for it, cancel it, or choose another name")
    advice = "choose another name (--as), or add --replace, which keeps the present topic under another name"
    raise Refused("topic_exists", f"topic {name} exists, and a restore overwrites nothing", advice)


def check_gaps(gaps: list[str], are_allowed: bool) -> None:
    """Refuse a backup that lacks something, unless the operator accepts that."""
    if gaps and not are_allowed:
        raise Refused("stale", gaps[0], "choose another time, or accept this with --allow-stale")
