"""Makes the plan of a restore from its facts. A dry run previews this plan, and a real run submits it. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from broker.backup.restore.cluster.adapting import saved_settings
from broker.metadata.levels import RELEASE_0_5, is_finalized
from broker.metadata.operations.restores import StartRestore
from broker.metadata.operations.topics import NewTopic
from broker.metadata.records import Restoration
from broker.partition.config import TopicConfig
from broker.restores.plan.facts import Facts
from broker.restores.plan.remarks import remarks_on
from broker.restores.plan.seams import LaterPlan, plan_later
from broker.restores.plan.settings import Definition, define


class RestorePlan(NamedTuple):
    """All decisions about one restore."""

    facts: Facts
    definition: Definition
    later: LaterPlan | None
    partitions: int
    offsets: int
    """Number of offsets in all partitions together."""
    sets_positions: bool
    remarks: list[str]

    def summary(self) -> Mapping[str, Any]:
        """Return the fields that the answers to a dry run and to a real run have in common."""
        request = self.facts.request
        manifest = self.facts.backup.manifest
        return {
            "topic": request.topic,
            "name": request.restored_name,
            "backup_number": manifest.number,
            "backup_time_ms": manifest.time_ms,
            "partitions": self.partitions,
            "offsets": self.offsets,
            "remarks": self.remarks,
            "kept_as": self.facts.kept_as,
            **({"skip_until_ms": request.skip_until_ms} if request.skipped_span else {}),
        }

    def operation(self, topic_id: bytes, now_ms: int) -> StartRestore:
        """Return the change of `__meta` that creates the restored topic with this id, and its task."""
        facts = self.facts
        manifest = facts.backup.manifest
        definition = self.definition
        factor = -1 if definition.has_default_factor else definition.replicas
        topic = NewTopic(facts.request.restored_name, self.partitions, factor, configs={**definition.configs}, topic_id=topic_id)
        source = facts.saved.topic.topic_id, manifest.number, manifest.time_ms
        later = self.later.record if self.later is not None else None
        restoration = Restoration(topic_id, *source, self.offsets, "; ".join(self.remarks), self.sets_positions, later=later)
        return StartRestore(topic, restoration, facts.description, now_ms, facts.request.bytes_per_second, facts.kept_as or "")


def plan_restore(facts: Facts) -> RestorePlan:
    """Decide the restored topic's definition, its seams and the remarks. Raises Refused."""
    definition = _definition(facts)
    later = None
    partitions = len(facts.saved.topic.partitions)
    offsets = facts.saved.offsets
    if facts.request.keep_later and facts.present is not None:
        later = plan_later(facts, facts.present, TopicConfig.parse(definition.configs, facts.settings))
        partitions = len(later.bounds)
        offsets += sum(map(len, later.kept))
    sets_positions = is_finalized(facts.image, RELEASE_0_5) and (bool(facts.groups) or facts.request.replace)
    return RestorePlan(facts, definition, later, partitions, offsets, sets_positions, list(remarks_on(facts, definition, later)))


def _definition(facts: Facts) -> Definition:
    """A backup of 0.3.0 lacks the settings of its nodes. Most likely they were today's."""
    manifest, image = facts.backup
    then = facts.settings if manifest.node_settings is None else saved_settings(manifest, image)
    return define(facts.saved.topic, facts.request.restored_name, then, facts.settings, facts.image)
