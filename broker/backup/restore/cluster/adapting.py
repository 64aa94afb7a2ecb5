"""Adapts the metadata of a backup to the new cluster, so that it behaves like the old one, and names what differs (docs/adr/0103). Pure.

It decides nothing about replicas: they are placed before.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

import msgspec

from broker.backup.archive import Manifest, NodeSettings
from broker.backup.node_settings import live_settings
from broker.backup.restore.cluster.guards import lost_guards
from broker.config import NodeConfig
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import FEATURE_LEVEL
from broker.metadata.mirrors import LOCAL_SETTINGS
from broker.metadata.planning.default_replicas import configured_factor
from broker.settings import BROKER_SETTINGS, TOPIC_SETTINGS, SettingValue, format_value, int_setting, topic_default
from broker.settings.inherited import INHERITED, can_be_inherited, is_configured
from broker.settings.kept import stored_value
from broker.settings.live import ALL_BROKERS
from chronik._jobs.settings import SCHEDULE_PREFIX
from chronik._kafka.pause import PAUSE_MS_MIN, RETENTION_PAUSE, Pause, parse_pause

MIN_INSYNC = "min.insync.replicas"
REPLICAS = "default.replication.factor"
NAMES_MAX = 5
_DELETING = ("retention.ms", "retention.bytes", "cleanup.policy", "delete.retention.ms", "min.compaction.lag.ms")
_NOT_NAMED = ("authorizer.class.name", "sasl.enabled.mechanisms", "offsets.topic.", "transaction.state.log.")
"""Beginnings of names. `lost_guards` names the first two, and the others act only when an internal topic is created."""
_UNKNOWN = NodeSettings({"log.retention.ms": "-1"}, ())
"""Assumed of the old nodes if the backup does not say."""


@dataclass(frozen=True, slots=True)
class Adapted:
    """`lines`: for the operator."""

    image: MetadataImage
    lines: list[str]


def adapt(image: MetadataImage, manifest: Manifest, config: NodeConfig, nodes: int, now_ms: int, takes_over: bool) -> Adapted:
    """`image`: the manifest's, with the new replicas. `config`: of the node that creates the cluster. `nodes`: how many it has. `now_ms`: wall time.

    Raises BackupError if the new node would admit clients that the old ones refused.
    """
    draft = _Draft(image, config, nodes)
    draft.lines += lost_guards(manifest.node_settings, image, config, draft.stored())
    draft.inherit(manifest.node_settings)
    draft.fit_to_nodes()
    draft.pause_retention(Pause(min(manifest.time_ms, now_ms), now_ms))
    draft.mark_schedules(now_ms)
    if not takes_over:
        draft.detach_mirrors()
    return Adapted(draft.image(), draft.lines)


class _Draft:
    """The parts of the metadata that change. Settings of single brokers are dropped, because the new nodes are others."""

    def __init__(self, image: MetadataImage, config: NodeConfig, nodes: int) -> None:
        self._saved = image
        self._config = config
        self._nodes = nodes
        self._for_all = dict(image.broker_configs.get(ALL_BROKERS, {}))
        self._inherited: dict[str, str] = {}
        self._topic_configs = {name: _without_throttles(topic) for name, topic in image.topics.items()}
        self._mirrors = image.mirrors
        self.lines: list[str] = []

    def stored(self) -> dict[int, dict[str, str]]:
        layers = {ALL_BROKERS: self._for_all, INHERITED: self._inherited}
        return {broker: configs for broker, configs in layers.items() if configs}

    def image(self) -> MetadataImage:
        """A new cluster begins finalized."""
        topics = {name: replace(topic, configs=self._topic_configs[name]) for name, topic in self._saved.topics.items()}
        return replace(
            self._saved,
            topics=topics,
            topics_by_id={topic.topic_id: topic for topic in topics.values()},
            broker_configs=self.stored(),
            mirrors=self._mirrors,
            feature_level=FEATURE_LEVEL,
        )

    def inherit(self, old: NodeSettings | None) -> None:
        """Keep the old nodes' settings where the new configuration has none, and name the others."""
        known = {name: text for name, text in (old or _UNKNOWN).settings.items() if name in BROKER_SETTINGS}
        self._inherited = {name: text for name, text in known.items() if can_be_inherited(name)}
        if int(self._inherited.get(REPLICAS, 0)) > self._nodes:
            del self._inherited[REPLICAS]
        new = live_settings(self._config, self.stored())
        configured = new.static.configured
        acting = {name: text for name, text in self._inherited.items() if name not in self._for_all and not is_configured(name, configured)}
        if old is None:
            self._name_unknown_settings(keeps_all_records=bool(acting))
            return
        if acting:
            self.lines.append(f"These settings of the old nodes act until the new nodes set them: {_listed(acting)}.")
        before = _typed(self._for_all | known)
        self._name_differences(known, before, new)
        for name in _DELETING:
            self._keep_on_topics(name, topic_default(TOPIC_SETTINGS[name], before)[0], topic_default(TOPIC_SETTINGS[name], new)[0])

    def _name_unknown_settings(self, keeps_all_records: bool) -> None:
        self.lines.append("This backup is from 0.3.0, and lacks the old nodes' [kafka] section. Give it to the new nodes, if you have not.")
        if keeps_all_records:
            remedy = "chronik config set broker all log.retention.ms=604800000"
            self.lines.append(f"Topics without retention.ms keep all records until you set a default, such as seven days: {remedy}")

    def _name_differences(self, known: Iterable[str], before: Mapping[str, SettingValue], new: Mapping[str, object]) -> None:
        differing = {name: format_value(before[name]) or "" for name in known if not name.startswith(_NOT_NAMED) and before[name] != new[name]}
        if differing:
            self.lines.append(f"These settings of the old nodes do not act here; check the new nodes' configuration: {_listed(differing)}.")

    def _keep_on_topics(self, name: str, before: SettingValue, now: SettingValue) -> None:
        """If the new nodes' default for a topic's setting would delete more, the restored topics get the old one as their own."""
        if not _deletes_more(name, before, now):
            return
        text = format_value(before) or ""
        topics = [topic for topic, configs in self._topic_configs.items() if name not in configs and not self._saved.topics[topic].internal]
        for topic in topics:
            self._topic_configs[topic][name] = text
        if topics:
            reason = f"the new nodes' default, {format_value(now)}, would delete records"
            self.lines.append(f"{name}={text} is set on {_named(topics)}, because {reason}. To end it: chronik config unset topic NAME {name}")

    def fit_to_nodes(self) -> None:
        """Lower min.insync.replicas wherever there are too few nodes or replicas for it."""
        before = int_setting(live_settings(self._config, self.stored()), MIN_INSYNC)
        default = min(before, self._nodes)
        if default < before:
            self._for_all[MIN_INSYNC] = str(default)
            self.lines.append(f"The default of {MIN_INSYNC} is lowered from {before} to {default}, the number of nodes.")
        lowered = []
        for name, topic in self._saved.topics.items():
            configs = self._topic_configs[name]
            replicas = min(len(one.replicas) for one in topic.partitions)
            wanted = stored_value(TOPIC_SETTINGS[MIN_INSYNC], configs[MIN_INSYNC])[0] if MIN_INSYNC in configs else default
            if isinstance(wanted, int) and wanted > replicas:
                configs[MIN_INSYNC] = str(replicas)
                lowered.append(name)
        if lowered:
            self.lines.append(f"{MIN_INSYNC} is lowered to the number of replicas on {_named(lowered)}. Raise it when you add replicas.")
        factor = configured_factor(live_settings(self._config, self.stored()))
        if factor is not None and factor > self._nodes:
            self.lines.append(f"New topics are refused until there are {factor} nodes, or their configuration has a lower {REPLICAS}.")

    def pause_retention(self, pause: Pause) -> None:
        """Without this, the cluster would at once delete all that has expired since the backup was made."""
        if pause.until_ms - pause.from_ms < PAUSE_MS_MIN:
            return
        earlier = parse_pause(self._for_all.get(RETENTION_PAUSE))
        self._for_all[RETENTION_PAUSE] = earlier.followed_by(pause).text()
        for configs in self._topic_configs.values():
            if RETENTION_PAUSE in configs:  # that of a restored topic hides the cluster's
                configs[RETENTION_PAUSE] = parse_pause(configs[RETENTION_PAUSE]).followed_by(pause).text()
        remedy = f"chronik config unset broker all {RETENTION_PAUSE}"
        self.lines.append(f"The time since the backup does not count towards retention. To delete what has expired since: {remedy}")

    def mark_schedules(self, now_ms: int) -> None:
        """A schedule skips the ticks before its topic's own pause ends, because the old cluster may have run them. Nothing in it expires by age."""
        for name, configs in self._topic_configs.items():
            if name.startswith(SCHEDULE_PREFIX) and configs.get("retention.ms") == "-1":
                configs[RETENTION_PAUSE] = Pause(0, now_ms).text()

    def detach_mirrors(self) -> None:
        """The old cluster may still run, and a promotion or a revert here would act on its real source."""
        self._mirrors = {name: msgspec.structs.replace(one, paused=True, detached=True) for name, one in self._saved.mirrors.items()}
        self.lines += [f"Mirror {name} does not contact its source until you run: chronik mirror resume {name}" for name in self._mirrors]


def saved_settings(manifest: Manifest, image: MetadataImage) -> Mapping[str, SettingValue]:
    """All broker settings as they acted when the backup was made. `image`: the manifest's."""
    for_all = image.broker_configs.get(ALL_BROKERS, {})
    if manifest.node_settings is None:
        return _typed({**_UNKNOWN.settings, **for_all})
    return _typed({**for_all, **manifest.node_settings.settings})


def _without_throttles(topic: TopicImage) -> dict[str, str]:
    """They name the old brokers."""
    return {name: text for name, text in topic.configs.items() if name not in LOCAL_SETTINGS}


def _typed(texts: Mapping[str, str]) -> dict[str, SettingValue]:
    """All broker settings, with `texts` in place of the defaults."""
    values = {name: one.default_value for name, one in BROKER_SETTINGS.items()}
    for name, text in texts.items():
        value = stored_value(BROKER_SETTINGS[name], text)[0] if name in BROKER_SETTINGS else None
        if value is not None:
            values[name] = value
    return values


def _deletes_more(name: str, before: SettingValue, now: SettingValue) -> bool:
    if isinstance(before, tuple) and isinstance(now, tuple):
        return not set(now) <= set(before)
    if not isinstance(before, int) or not isinstance(now, int):
        raise TypeError(f"{name} is neither a list nor a number")
    is_limited = now >= 0
    was_unlimited = before < 0
    return is_limited and (was_unlimited or now < before)


def _listed(settings: Mapping[str, str]) -> str:
    return ", ".join(f"{name}={text}" for name, text in sorted(settings.items()))


def _named(topics: list[str]) -> str:
    more = len(topics) - NAMES_MAX
    return ", ".join(sorted(topics)[:NAMES_MAX]) + (f" and {more} more topics" if more > 0 else "")
