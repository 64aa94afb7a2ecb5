"""Real brokers for tests: `with Cluster() as kafka: …`, or the pytest fixtures `kafka` and `kafka_cluster` (docs/guides/testing.md)."""

from chronik.testing.cluster import Cluster, Fault, Record
from chronik.testing.helper import ClusterError

__all__ = ["Cluster", "ClusterError", "Fault", "Record"]
