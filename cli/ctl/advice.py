"""The words of the commands for the errors of the Kafka client: its names for the settings, and its remedies."""

from __future__ import annotations

from chronik._kafka.client.errors import Advice, Cause

FLAGS = {
    "servers": "--bootstrap-server",
    "admin": "--admin",
    "registry": "--registry",
    "user": "--user",
    "sasl_mechanism": "--sasl-mechanism",
    "tls_ca": "--tls-ca",
    "tls_cert": "--tls-cert",
    "client_file": "--command-config",
}
ADVICE: Advice = {
    Cause.NO_BROKER: "start the cluster, or name others with --bootstrap-server",
    Cause.NO_REGISTRY: "name one with --registry; a node needs schema_registry_port",
    Cause.CLOSED_BY_BROKER: "if it wants a login or TLS, see --user and --tls-ca",
    Cause.MECHANISM: "choose with --sasl-mechanism",
    Cause.NO_TOPIC: "`chronik topic list` shows those that exist",
    Cause.NO_GROUP: "`chronik group list` shows those that exist",
    Cause.NO_LEADER: "see `chronik partitions --problems`",
    Cause.TOO_LARGE: "raise that, or use --compression",
    Cause.TOO_FEW_NODES: "start more nodes, or choose fewer --replicas",
}
