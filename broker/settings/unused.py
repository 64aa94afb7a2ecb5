"""Dynamic broker settings of Kafka 4.4 that have no definition here, and are known to contain no secret.

They are stored like any unknown setting, without validation, but their values are shown. So a tool that compares settings finds what it has set.
"""

from __future__ import annotations

from broker.settings.definition import SettingType

UNUSED_SETTINGS = {
    "config.providers": SettingType.LIST,
    "cordoned.log.dirs": SettingType.LIST,
    "follower.fetch.last.tiered.offset.enable": SettingType.BOOLEAN,
    "group.coordinator.cached.buffer.max.bytes": SettingType.INT,
    "log.cleaner.io.buffer.load.factor": SettingType.DOUBLE,
    "log.cleaner.io.buffer.size": SettingType.INT,
    "log.remote.copy.lag.bytes": SettingType.LONG,
    "log.remote.copy.lag.ms": SettingType.LONG,
    "metric.reporters": SettingType.LIST,
    "num.recovery.threads.per.data.dir": SettingType.INT,
    "remote.fetch.max.wait.ms": SettingType.INT,
    "remote.list.offsets.request.timeout.ms": SettingType.LONG,
    "remote.log.index.file.cache.total.size.bytes": SettingType.LONG,
    "remote.log.manager.copier.thread.pool.size": SettingType.INT,
    "remote.log.manager.copy.max.bytes.per.second": SettingType.LONG,
    "remote.log.manager.expiration.thread.pool.size": SettingType.INT,
    "remote.log.manager.fetch.max.bytes.per.second": SettingType.LONG,
    "remote.log.manager.follower.thread.pool.size": SettingType.INT,
    "remote.log.reader.threads": SettingType.INT,
    "replica.alter.log.dirs.io.max.bytes.per.second": SettingType.LONG,
    "share.coordinator.cached.buffer.max.bytes": SettingType.INT,
}
