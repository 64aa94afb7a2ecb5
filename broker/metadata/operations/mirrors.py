"""Operations on mirrors and their topics."""

from __future__ import annotations

import re
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from broker.metadata import records as r
from broker.metadata.builder import RESOURCE_TOPIC
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import MIRRORS, RELEASE_0_3, check_finalized, is_finalized
from broker.metadata.mirrors import LOCAL_SETTINGS, Handover, Mirror, SourceAccess, TopicOrigin
from broker.metadata.operations.acls import CreateAcls, check_acl
from broker.metadata.operations.draft import Draft, ItemResult, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.metadata.operations.pauses import maybe_pause_retention
from broker.metadata.operations.topics import CreateTopics, DeleteTopics, NewTopic, TopicKey, added_partitions
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.security.acls import Acl, Pattern, Resource

MIRRORS_MAX = 32


def find_mirror(image: MetadataImage, name: str) -> Mirror:
    if name not in image.mirrors:
        raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, f"there is no mirror {name}")
    return image.mirrors[name]


def topics_of(image: MetadataImage, mirror: str) -> list[TopicImage]:
    """The topics of a mirror whose promotion is not complete."""
    return [topic for topic in image.topics.values() if topic.origin is not None and topic.origin.mirror == mirror and not topic.origin.closed]


def closed_topics(image: MetadataImage, mirror: str) -> list[str]:
    """The topics whose revert has begun or is finished."""
    return sorted(topic.name for topic in image.topics.values() if topic.origin == TopicOrigin(mirror, b"", closed=True))


def handover_of(mirror: Mirror, topic: TopicImage) -> Handover | None:
    """None unless the mirror can give this topic back."""
    handover = mirror.handovers.get(topic.name)
    return handover if handover is not None and handover.topic_id == topic.topic_id and topic.name in mirror.promoted else None


def first_to_revert(image: MetadataImage, name: str, partition: int) -> int | None:
    """The offset from which a revert would append a partition's records to a source."""
    topic = image.topics.get(name)
    handovers = (handover_of(mirror, topic) for mirror in image.mirrors.values()) if topic is not None else ()
    return min((one.cursor(partition).own for one in handovers if one is not None), default=None)


def moved_acls(mirror: Mirror, of_source: Iterable[Acl]) -> set[Acl]:
    """The ACLs that no longer follow the source: those that act on promoted topics, and their principals' ACLs for anything but topics."""
    acls, promoted = {*of_source, *mirror.copied_acls}, set(mirror.promoted)
    names: dict[int, set[str]] = {
        Pattern.LITERAL: promoted and promoted | {"*"},
        Pattern.PREFIXED: {name[: last + 1] for name in promoted for last in range(len(name))},
    }
    moved = {acl for acl in acls if acl.resource == Resource.TOPIC and acl.name in names.get(acl.pattern, ())}
    principals = {principal for acl in moved for principal in (acl.principal, "User:*")}
    everyone = any(acl.principal == "User:*" for acl in moved)
    return moved | {acl for acl in acls if acl.resource != Resource.TOPIC and (everyone or acl.principal in principals)}


def check_quotas(image: MetadataImage, mirror: Mirror) -> None:
    if mirror.quotas:
        check_finalized(image, RELEASE_0_3, "Copying quotas")


def is_promoting(image: MetadataImage, topic: TopicImage) -> bool:
    """Also true for a deleted copy that was restored after its mirror was deleted: nothing else could open it."""
    return topic.origin is not None and (topic.origin.promoting or topic.origin.mirror not in image.mirrors)


def check_own_settings(topic: TopicImage, changed: Iterable[str]) -> None:
    """Raise KafkaError for a change that the mirror would undo."""
    if topic.origin is not None and not LOCAL_SETTINGS.issuperset(changed):
        text = f"The settings of {topic.name} follow the source of mirror {topic.origin.mirror}. Change them there, or promote the topic."
        raise KafkaError(ErrorCode.POLICY_VIOLATION, text)


def stored_acls(image: MetadataImage, acls: Iterable[Acl]) -> set[Acl]:
    """All ACLs here of the resources that `acls` name."""
    resources = {(acl.resource, acl.pattern, acl.name) for acl in acls}
    return {acl for resource in resources for acl in image.acls.get(resource, ())}


def check_new_mirror(image: MetadataImage, name: str) -> None:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}", name):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "the name of a mirror is a letter or digit, and up to 63 more letters, digits, '.', '_' or '-'")
    if name in image.mirrors:
        raise KafkaError(ErrorCode.DUPLICATE_RESOURCE, f"there is a mirror {name} already")
    if len(image.mirrors) >= MIRRORS_MAX:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, f"the cluster has {MIRRORS_MAX} mirrors, which is the limit")


class CreateMirror(OperationBase, frozen=True, omit_defaults=True):
    mirror: Mirror

    def execute(self, draft: Draft) -> OperationResult:
        check_new_mirror(draft.image, self.mirror.name)
        check_quotas(draft.image, self.mirror)
        draft.use_level(MIRRORS)
        draft.add(r.MirrorChanged(self.mirror.name, self.mirror))
        return OperationResult()


class ChangeMirror(OperationBase, frozen=True, omit_defaults=True):
    """None keeps a value."""

    name: str
    servers: tuple[str, ...] | None = None
    access: SourceAccess | None = None
    topics: str | None = None
    bytes_per_second: int | None = None
    paused: bool | None = None
    acls: bool | None = None
    quotas: bool | None = None

    def changed(self, image: MetadataImage) -> Mirror:
        values = {field: value for field in self.__struct_fields__ if (value := getattr(self, field)) is not None}
        mirror = replace(find_mirror(image, self.name), **values)
        check_quotas(image, mirror)
        return replace(mirror, detached=mirror.detached and mirror.paused)

    def execute(self, draft: Draft) -> OperationResult:
        draft.add(r.MirrorChanged(self.name, self.changed(draft.image)))
        return OperationResult()


class DeleteMirror(OperationBase, frozen=True, omit_defaults=True):
    """`with_topics`: delete the topics that are not promoted. Returns one result for each of them."""

    name: str
    with_topics: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        closed = closed_topics(draft.image, self.name)
        if unfinished := set(find_mirror(draft.image, self.name).promoted).intersection(closed):
            raise KafkaError(ErrorCode.POLICY_VIOLATION, f"the revert of {min(unfinished)} is unfinished; repeat it, or end it with --cancel")
        copies = tuple(TopicKey(topic.name) for topic in topics_of(draft.image, self.name) if not is_promoting(draft.image, topic))
        copies += tuple(map(TopicKey, closed))
        if copies and not self.with_topics:
            text = f"mirror {self.name} has topics that are not promoted, such as {copies[0].name}; promote them, or add --delete-topics"
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text)
        draft.add(r.MirrorChanged(self.name))
        return DeleteTopics(copies).execute(draft)


class FollowTopics(OperationBase, frozen=True, omit_defaults=True):
    """Create copies, or give them the source's partitions and settings. `topics`: each with its id in the source. Returns one result each."""

    PLACES = True

    name: str
    topics: tuple[tuple[NewTopic, bytes], ...]

    def execute(self, draft: Draft) -> OperationResult:
        mirror = find_mirror(draft.image, self.name)
        items = []
        for spec, source_id in self.topics:
            try:
                if not mirror.ended and spec.name not in mirror.promoted:
                    self._follow(draft, spec, TopicOrigin(self.name, source_id))
                items.append(ItemResult(name=spec.name))
            except KafkaError as error:
                items.append(ItemResult.of(error, spec.name))
        return OperationResult(items=tuple(items))

    def _follow(self, draft: Draft, spec: NewTopic, origin: TopicOrigin) -> None:
        topic = draft.image.topics.get(spec.name)
        if topic is None or topic.origin != origin:
            (item,) = CreateTopics((spec,)).execute(draft).items
            if item.error:
                raise KafkaError(ErrorCode(item.error), item.message or "")
            draft.add(r.OriginChanged(spec.topic_id, origin))  # in the same entry, so no image has the topic without it
            return
        configs = draft.policy.validate_topic_configs(spec.configs)
        draft.check_settings(configs, topic.configs)
        for key in sorted({*configs, *topic.configs} - LOCAL_SETTINGS):
            if configs.get(key) != topic.configs.get(key):
                draft.add(r.ConfigChanged(RESOURCE_TOPIC, topic.name, key, configs.get(key)))
        missing = spec.partitions - len(topic.partitions)
        if missing > 0:
            draft.add(added_partitions(draft, topic, missing))


def check_copied_acls(image: MetadataImage, acls: Iterable[Acl]) -> None:
    """Raise KafkaError if one of the source's ACLs would not be enforced here. A controller of an older version does not check that."""
    for acl in acls:
        try:
            check_acl(image, acl)
        except KafkaError as error:
            raise _not_copied(acl, error.code, error.message) from error


def _not_copied(acl: Acl, code: ErrorCode, reason: str) -> KafkaError:
    return KafkaError(code, f"the ACL of {acl.principal} for {acl.name} cannot be stored: {reason}; remove it there, or use mirror alter --no-acls")


class FollowAcls(OperationBase, frozen=True, omit_defaults=True):
    """`acls`: all of the source. All or none are taken: without one that denies, the others would allow too much."""

    name: str
    acls: tuple[Acl, ...]

    def execute(self, draft: Draft) -> OperationResult:
        mirror, before = find_mirror(draft.image, self.name), len(draft.records)
        if mirror.ended or not mirror.acls:
            return OperationResult()
        present, wanted = stored_acls(draft.image, (*self.acls, *mirror.copied_acls)), set(self.acls)
        moved = moved_acls(mirror, self.acls)
        if removed := tuple(acl for acl in mirror.copied_acls if acl in present and acl not in moved and acl not in wanted):
            draft.add(r.AclsChanged(removed=removed))
        missing = tuple(acl for acl in self.acls if acl not in present and acl not in moved)
        for acl, item in zip(missing, CreateAcls(missing).execute(draft).items, strict=True):
            if item.error:
                draft.rollback(before)
                raise _not_copied(acl, ErrorCode(item.error), item.message or "")
        own = present.difference(mirror.copied_acls)
        copied = tuple(acl for acl in dict.fromkeys(self.acls) if acl not in own and acl not in moved)
        copied += tuple(acl for acl in mirror.copied_acls if acl in moved)
        draft.add(r.MirrorChanged(self.name, replace(mirror, copied_acls=copied)))
        return OperationResult()


class BeginPromotion(OperationBase, frozen=True, omit_defaults=True):
    """`topics`: (id, number of partitions that were checked). `ends`: these are all topics, and no new ones are followed."""

    name: str
    topics: tuple[tuple[bytes, int], ...]
    ends: bool = False
    handovers: dict[str, Handover] = msgspec.field(default_factory=dict)
    newest_ms: dict[str, int] = msgspec.field(default_factory=dict)
    """In a forced promotion, the time of each topic's newest record. The source may have been lost ever since."""

    def execute(self, draft: Draft) -> OperationResult:
        mirror, checked = find_mirror(draft.image, self.name), dict(self.topics)
        copies = [topic for topic in topics_of(draft.image, self.name) if not is_promoting(draft.image, topic)]
        chosen = [topic for topic in copies if self.ends or topic.topic_id in checked]
        for topic in chosen:
            if checked.get(topic.topic_id) != len(topic.partitions):
                raise KafkaError(ErrorCode.POLICY_VIOLATION, f"topic {topic.name} has just got new partitions; promote again")
        for topic in chosen:
            draft.add(r.OriginChanged(topic.topic_id, TopicOrigin(self.name, b"", promoting=True)))
            if topic.name in self.newest_ms:
                maybe_pause_retention(draft, topic, self.newest_ms[topic.name])
        if is_finalized(draft.image, RELEASE_0_3):
            names = {topic.name for topic in chosen}
            kept = {name: one for name, one in mirror.handovers.items() if name not in names}
            mirror = replace(mirror, handovers=kept | {name: one for name, one in self.handovers.items() if name in names})
        promoted = tuple(sorted({*mirror.promoted, *(topic.name for topic in chosen)}))
        draft.add(r.MirrorChanged(self.name, replace(mirror, promoted=promoted, ended=mirror.ended or self.ends)))
        return OperationResult()


class EndPromotion(OperationBase, frozen=True, omit_defaults=True):
    """All partitions of these topics have the promotion in their logs. They are ordinary topics from now on.

    `ends` has the offsets at which the logs were sealed, for the topics with a handover.
    """

    topic_ids: tuple[bytes, ...]
    ends: dict[bytes, tuple[int, ...]] = msgspec.field(default_factory=dict)

    def execute(self, draft: Draft) -> OperationResult:
        for mirror in list(draft.image.mirrors.values()):
            handovers = dict(mirror.handovers)
            for copy in topics_of(draft.image, mirror.name):
                if copy.topic_id in self.ends and (one := handover_of(mirror, copy)) is not None:
                    ends = tuple(max(end, one.end(number)) for number, end in enumerate(self.ends[copy.topic_id]))
                    handovers[copy.name] = replace(one, ends=ends)
            if handovers != mirror.handovers:
                draft.add(r.MirrorChanged(mirror.name, replace(mirror, handovers=handovers)))
        for topic_id in self.topic_ids:
            topic = draft.image.topics_by_id.get(topic_id)
            if topic is not None and is_promoting(draft.image, topic):
                draft.add(r.OriginChanged(topic_id))
        return OperationResult()


class RevertTopics(OperationBase, frozen=True, omit_defaults=True):
    """Record the progress of a revert. `changes` has each topic's name, and its handover before and after; None if the topic is gone.

    `closed` says whether the topics refuse writes from now on. If `finished`, they belong to the source again.
    """

    name: str
    changes: tuple[tuple[str, Handover | None, Handover | None], ...]
    closed: bool = True
    finished: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        check_finalized(draft.image, RELEASE_0_3, "A revert")
        mirror = find_mirror(draft.image, self.name)
        handovers, promoted = dict(mirror.handovers), set(mirror.promoted)
        for name, before, after in self.changes:
            if name not in promoted or handovers.pop(name, None) != before or (after and after.topic_id not in draft.image.topics_by_id):
                raise KafkaError(ErrorCode.POLICY_VIOLATION, f"another command has just changed topic {name}; revert again")
        origin = TopicOrigin(self.name, b"", closed=True) if self.closed else None
        for name, _, after in self.changes:
            if after is not None:
                handovers[name] = after
                if draft.image.topics_by_id[after.topic_id].origin != origin:
                    draft.add(r.OriginChanged(after.topic_id, origin))
        if self.finished:
            mirror = replace(mirror, ended=False, promoted=tuple(sorted(promoted - {name for name, _, _ in self.changes})))
        draft.add(r.MirrorChanged(self.name, replace(mirror, handovers=handovers)))
        return OperationResult()


MirrorOperation = CreateMirror | ChangeMirror | DeleteMirror | FollowTopics | FollowAcls | BeginPromotion | EndPromotion | RevertTopics
