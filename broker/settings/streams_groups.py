"""Settings of streams groups (KIP-1071)."""

from __future__ import annotations

from broker.settings.definition import INT_MAX, Choices, Range, SettingType
from broker.settings.group_kind import KindSettings

_T = SettingType

STREAMS = KindSettings("streams")
STREAMS.sessions(acts=True)
STREAMS.assignment_interval(acts=True)
STREAMS.inherited("streams.num.standby.replicas", _T.INT, "0", "Standby copies of each task that has state.", Range(0), (None, 2), acts=True)
STREAMS.inherited("streams.initial.rebalance.delay.ms", _T.INT, "3000", "Time that a new group waits for more members.", Range(0), acts=True)
STREAMS.inherited("streams.rack.aware.assignment.tags", _T.LIST, "", "Client tags over whose values the copies of a task are spread.", acts=True)
STREAMS.inherited(
    "streams.task.offset.interval.ms",
    _T.INT,
    "60000",
    "Time between a member's reports of task offsets.",
    Range(1),
    (15_000, None),
    internal=True,
    acts=True,
)
STREAMS.inherited("streams.num.warmup.replicas", _T.INT, "2", "Tasks that warm up at the same time.", Range(0), (None, 20), internal=True)
STREAMS.inherited("streams.acceptable.recovery.lag", _T.LONG, "10000", "Lag in records up to which a task counts as warm.", Range(0), internal=True)
STREAMS.group_only("streams.assignor.name", _T.STRING, "sticky", "Assignor of the group's tasks.", Choices(("sticky",)), acts=True)
STREAMS.broker_only("group.streams.max.size", _T.INT, str(INT_MAX), "Maximum number of members of a streams group.", Range(1), acts=True)
STREAMS.broker_only("group.streams.assignors", _T.LIST, "sticky", "In Kafka, assignors of streams groups. Chronik has only sticky.")
STREAMS.broker_only("group.streams.topology.description.plugin.class", _T.CLASS, None, "In Kafka, a Java class that stores topologies.")
