"""Real brokers for tests: `with Cluster() as kafka: …`, or the pytest fixtures `kafka` and `kafka_cluster` (docs/guides/testing.md)."""

from chronik.testing.cluster import Cluster, Fault, SettingWarning
from chronik.testing.helper import ClusterError
from chronik.testing.records import Record
from chronik.testing.schemas import Schema

__all__ = ["Cluster", "ClusterError", "Fault", "Record", "Schema", "SettingWarning"]
