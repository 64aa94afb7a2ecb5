"""Kafka's broker settings in a node's configuration: names that exist only in Kafka, and warnings about what has no effect."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from broker.settings import BROKER_SETTINGS, without_effect
from broker.settings.broker import ACL_SETTINGS, KEEP_DELETED
from broker.settings.kept import configured_value
from broker.settings.names import NODE_SETUP

_ONLY_IN_KAFKA = re.compile(
    r"""(add\.partitions|alter\.log|client\.quota|config\.providers|confluent|control\.plane|controlled\.shutdown|controller|cordoned
    |delegation\.token\.(expiry\.check|master)
    |broker\.id|create\.topics|early\.start|follower\.fetch|initial\.broker|internal|kafka\.metrics
    |leader\.imbalance|listener\.name|log\.(cleaner\.io\.buffer|dir|flush|initial|remote|message\.(downconversion|format|timestamp\.difference))
    |group\.(consumer\.regex|coordinator\.(append|background|cached|new|threads)|share\.(dlq|enable|initialize|max\.groups|persister))
    |metadata|metrics?|num\.(recovery|replica)|offsets\.commit|password\.encoder|principal|[a-z.]+\.purgatory|remote
    |replica\.(fetch|high|socket)|replication\.quota|reserved|security\.providers|server\.max|share|socket\.connection
    |sasl\.(client|jaas|kerberos|login|mechanism\.(controller|inter)|oauthbearer|server)|unclean\.leader|unstable|zookeeper
    |advertised\.(host\.name|port)|auto\.include\.jmx|eligible\.leader|quota\.(consumer|producer)|(rlmm|rsm)\.config
    |ssl\.(allow|cipher|enabled|endpoint|engine|keymanager|keystore|principal|protocol|provider|secure|trustmanager|truststore)
    |transaction\.(state\.log\.load|two))(\.[\w.-]+)?""",
    re.VERBOSE,
)
"""Families of settings of Kafka 3 and 4 for parts that do not exist here. No setting that acts is among them, so its misspellings are refused."""

_KEYS_INSTEAD = {
    "advertised.listeners": "advertised_host and advertised_port",
    "broker.id": "cluster.node_id",
    "controller.quorum.bootstrap.servers": "cluster.seed_nodes",
    "controller.quorum.voters": "cluster.seed_nodes",
    "listeners": "kafka_host and kafka_port",
    "log.dir": "data_dir",
    "log.dirs": "data_dir",
    "node.id": "cluster.node_id",
}
_PROTOCOLS = ("listeners", "advertised.listeners", "listener.security.protocol.map", "security.inter.broker.protocol")


def is_kafka_setting(name: str) -> bool:
    return name in BROKER_SETTINGS or _ONLY_IN_KAFKA.fullmatch(name) is not None


def setting_warnings(given: Mapping[str, str], kafka_setup: bool) -> Iterator[str]:
    """For the valid settings in `given` that do not act as written."""
    if kafka_setup:
        given = {name: text for name, text in given.items() if name not in NODE_SETUP + ACL_SETTINGS}
    yield from filter(None, (configured_value(BROKER_SETTINGS[name], text)[1] for name, text in given.items() if name in BROKER_SETTINGS))
    if unused := sorted([*without_effect(given, BROKER_SETTINGS), *(given.keys() - BROKER_SETTINGS.keys())]):
        names = (f"{name} (use {_KEYS_INSTEAD[name]})" if name in _KEYS_INSTEAD else name for name in unused)
        yield f"these Kafka settings are accepted, but not implemented; they have no effect: {', '.join(names)}"
    if ignored := [name for name in ACL_SETTINGS if name in given]:
        text = f"{', '.join(ignored)}: no effect in this configuration. Set kafka_setup = true, or use `chronik config set broker all`"
        yield f"{text} (docs/guides/acls.md)"
    if KEEP_DELETED in given:
        text = f"{KEEP_DELETED}: no effect in this configuration. It belongs to the cluster: set it with `chronik config set broker all`"
        yield f"{text} (docs/reference/chronik.md)"


def super_user_warnings(text: str) -> Iterator[str]:
    """For each entry of `super.users` that is nobody. A comma separates nothing, because the names in certificates have them."""
    for entry in filter(None, map(str.strip, text.split(";"))):
        if not entry.startswith("User:") or re.search(r"[,\s]User:|^User:(\s|\*$)", entry):
            yield f"{entry!r} in super.users matches no user; write each as User:NAME, with semicolons between them"


def protection_warnings(given: Mapping[str, str], tls: bool, client_certificates: bool, logins: bool) -> Iterator[str]:
    """For each protection that `given` would ask of Kafka, and that this node is not configured for."""

    def asking(word: str) -> list[str]:
        # Kafka's sample file maps every protocol to itself, which asks for nothing.
        protocols = {name: re.sub(r"\b(\w+):\1\b", "", given.get(name, "").lower()) for name in _PROTOCOLS}
        return [name for name, text in given.items() if word in protocols.get(name, "") or (word in name.split(".") and text not in ("", "none"))]

    if not tls and (names := asking("ssl")):
        yield f"connections of clients are NOT encrypted, in spite of {', '.join(names)}; set kafka_tls.cert_file (docs/guides/tls.md)"
    if not client_certificates and any(name.endswith("ssl.client.auth") and text == "required" for name, text in given.items()):
        yield "clients need NO certificate, in spite of ssl.client.auth; set kafka_tls.client_ca_file (docs/guides/tls.md)"
    if not logins and (names := asking("sasl")):
        advice = "set sasl.enabled.mechanisms under [kafka] (docs/guides/logins.md)"
        yield f"this configuration requires NO login, in spite of {', '.join(names)}; {advice}"
