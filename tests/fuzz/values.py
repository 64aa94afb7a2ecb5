"""Values for the fields of generated requests: plausible ones, so that requests are not refused early, and extreme ones.

The name of a field determines its values. Ids that a cluster generates (topics, members, producers) come from `Known`, everything else from the
random source.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from chronik._kafka.records.batch import HEADER, HEADER_BYTES
from chronik._kafka.records.builder import build_batch, seal
from chronik._kafka.records.reader import Record
from tools.codec.schema import FieldLayout

HONEST: Final = "honest"
"""Topic and group of the well-behaved client."""
STABLE: Final = ("events", "compacted")
"""Topics that are written and read, never deleted or moved."""
SCRATCH: Final = ("scratch-1", "scratch-2", "scratch-3")
"""Topics that are created, altered, moved and deleted."""
INTERNAL: Final = ("__consumer_offsets", "__transaction_state", "__meta")
GROUPS: Final = tuple(f"group-{number}" for number in range(50))
TRANSACTIONS: Final = tuple(f"transaction-{number}" for number in range(50))

READING: Final = frozenset({1, 2, 3, 23, 32, 35, 46, 61, 75})
"""Keys that change nothing: they may name every topic."""
DESTROYING: Final = frozenset({19, 20, 33, 37, 43, 44, 45})
"""Keys that may delete, move or reconfigure a topic. They name only scratch topics."""

LONG: Final = ("x" * 249, "x" * 250, "x" * 32_767, "\U0001f99c" * 8_000)
STRINGS: Final = ("", " ", ".", "..", "a", "\0", "../../etc/passwd", "große Münze", "日本語", "%s%n{0}", "\r\n", "x" * 127, "x" * 128, *LONG)
BEYOND: Final = "x" * 40_000
"""Longer than the maximum of a string in old versions."""

BITS: Final = {"int8": 7, "int16": 15, "int32": 31, "int64": 63}
SMALL: Final = (0, 0, 0, 1, 1, 2, -1)
SETTINGS: Final[tuple[tuple[str, tuple[str | None, ...]], ...]] = (
    ("cleanup.policy", ("compact", "delete", "compact,delete", "")),
    ("compression.type", ("gzip", "zstd", "producer", "none")),
    ("max.message.bytes", ("0", "1", "1048588", "2147483647", "-1", "999999999999999999999999")),
    ("min.insync.replicas", ("1", "2", "3", "2147483647", "0")),
    ("retention.ms", ("-1", "0", "1", "9223372036854775807", "9223372036854775808", None)),
    ("segment.bytes", ("14", "1048576", "2147483647")),
    ("message.timestamp.type", ("LogAppendTime", "CreateTime", "wrong")),
    ("leader.replication.throttled.replicas", ("*", "0:1,1:2", ":", "x:y")),
    ("unknown.setting", ("1", None)),
)

PLAUSIBLE: Final[dict[str, tuple[Any, ...]]] = {
    "acks": (-1, -1, 1, 0),
    "timeout_ms": (0, 100, 1000, 30_000),
    "max_wait_ms": (0, 0, 10, 500),
    "min_bytes": (0, 1),
    "max_bytes": (1, 1 << 20, 50 << 20),
    "partition_max_bytes": (1, 1 << 20),
    "session_timeout_ms": (6_000, 10_000),
    "rebalance_timeout_ms": (0, 100, 10_000),
    "transaction_timeout_ms": (1, 1_000, 60_000),
    "fetch_offset": (0, 1, 2, 100),
    "timestamp": (-1, -2, -3, -4, -5, 0, 1_700_000_000_000),
    "replica_id": (-1, -1, -1, -2, 0, 1, 2),
    "session_id": (0,),
    "session_epoch": (-1, 0, 0, 1),
    "leader_epoch": (-1, 0, 1, 2),
    "current_leader_epoch": (-1, -1, 0, 1, 2),
    "coordinator_epoch": (0, 1),
    "replication_factor": (-1, 1, 3),
    "num_partitions": (-1, 1, 3),
    "count": (2, 3, 4),
    "broker_ids": (1, 2, 3),
    "replicas": (1, 2, 3),
    "resource_type": (*(2,) * 9, 4, 8, 16, 32),
    "config_operation": (0, 1, 2, 3),
    "election_type": (0, 1),
    "endpoint_type": (1, 2),
    "key_type": (0, 0, 1, 2),
    "isolation_level": (0, 1),
    "protocol_type": (*("consumer",) * 9, "connect"),
    "protocol_name": (*("range",) * 9, "sticky"),
    "states_filter": ("Stable", "Empty", "wrong"),
    "state_filters": ("Ongoing", "CompleteCommit", "wrong"),
    "types_filter": ("classic", "consumer"),
    "transactional_id_pattern": (".*", "t.*", "(((((", "(a+)+$", "(x+x+)+y"),
    "client_software_name": ("fuzz", "", "-"),
    "client_software_version": ("1.0", " "),
    "path": ("/data", "/"),
    "group_instance_id": (*(None,) * 9, "instance-1"),
    "cluster_id": (None,),
    "rack_id": ("", "a"),
}
TOPIC_FIELDS: Final = frozenset({"topic", "topic_name", "topic_names"})


@dataclass(slots=True)
class Known:
    """Ids that the cluster has generated. `ids`: of topics. The others are from the latest responses on one connection.

    `group` and `transactional_id`: used by most requests of the connection, so that they refer to each other.
    """

    ids: dict[str, bytes] = field(default_factory=dict)
    group: str = GROUPS[0]
    transactional_id: str = TRANSACTIONS[0]
    member_id: str = ""
    generation_id: int = 1
    producer: tuple[int, int] = (1, 0)
    session_id: int = 1


@dataclass(slots=True)
class Context:
    """State while a request is generated. `wildness`: share of extreme values. `many`: it has a long array. `setting`: the last named setting."""

    key: int
    rng: Random
    known: Known
    wildness: float
    many: bool = False
    setting: str = ""

    def topic(self) -> str:
        if self.key in DESTROYING:
            return self.rng.choice(SCRATCH)
        if self.key in READING:
            return self.rng.choice((*STABLE, *SCRATCH, HONEST, *INTERNAL))
        return self.rng.choice((*STABLE, *STABLE, *SCRATCH, *INTERNAL)) if self.key in (0, 21) else self.rng.choice((*STABLE, *STABLE, *SCRATCH))

    def group(self) -> str:
        others = (*GROUPS, HONEST, "nobody") if self.key in (9, 10, 12, 15) else GROUPS
        return self.known.group if not self.wildness or self.rng.random() < 0.7 else self.rng.choice(others)


def scalar(context: Context, owner: str, layout: FieldLayout) -> Any:
    """A value for a field that is no struct, or for one element of an array. `owner`: name of the struct."""
    rng, known, wanted = context.rng, context.known, layout.field
    if rng.random() < context.wildness:
        return extreme(rng, layout, 250 if context.many else len(BEYOND))
    name, type_ = wanted.name, wanted.type
    if name in PLAUSIBLE:
        found = rng.choice(PLAUSIBLE[name])
        return "" if found is None and not layout.nullable else found
    match type_:
        case "bool":
            return rng.random() < 0.5
        case "uint16" | "uint32":
            return abs(rng.choice(SMALL))
        case "uuid":
            return known.ids.get(context.topic(), bytes(16))
        case "records":
            return records(rng, known)
        case "bytes":
            return rng.choice((b"", subscription("events"), subscription("events", "x" * 249), assignment("events", 2), rng.randbytes(20)))
        case "string":
            return _text(context, owner, name)
    if name in ("generation_id", "generation_id_or_member_epoch", "member_epoch"):
        return known.generation_id
    if name.endswith("producer_id"):
        return known.producer[0]
    if name.endswith("producer_epoch"):
        return known.producer[1]
    return rng.choice(SMALL)


def _text(context: Context, owner: str, name: str) -> str:
    rng = context.rng
    if name in TOPIC_FIELDS or (name == "name" and ("Topic" in owner and "Config" not in owner)):
        return context.topic()
    if name == "resource_name":
        return context.topic() if rng.random() < 0.8 else rng.choice(("1", "2", *GROUPS))
    if name == "member_id":
        return context.known.member_id
    if "transactional_id" in name:
        return context.known.transactional_id if not context.wildness or rng.random() < 0.8 else rng.choice(TRANSACTIONS)
    if name in ("group_id", "groups", "groups_names", "key", "coordinator_keys"):
        return context.group()
    if owner == "JoinGroupRequestProtocol":
        return rng.choice(("range", "range", "sticky"))
    if name == "value":
        return rng.choice(dict(SETTINGS).get(context.setting, ("1",))) or ""
    context.setting = rng.choice(SETTINGS)[0]
    return context.setting


def extreme(rng: Random, layout: FieldLayout, longest: int) -> Any:
    """An extreme value of the type, or null if allowed. Text and bytes are limited to `longest`."""
    type_ = layout.field.type
    if layout.nullable and not layout.field.array and rng.random() < 0.3:
        return None
    match type_:
        case "bool":
            return rng.random() < 0.5
        case "uuid":
            return rng.choice((bytes(16), b"\xff" * 16, rng.randbytes(16)))
        case "string":
            return (BEYOND if layout.flexible and rng.random() < 0.05 else rng.choice(STRINGS))[:longest]
        case "bytes" | "records":
            return rng.choice((b"", b"\0", b"\xff" * 61, rng.randbytes(rng.choice((1, 60, 61, 62, 300))), bytes(100_000)))[:longest]
        case "float64":
            return rng.choice((0.0, -1.0, 1e308, float("nan"), float("inf")))
        case "uint16" | "uint32":
            return rng.choice((0, 1, 65_535))
    highest = 2 ** BITS[type_]
    return rng.choice((0, -1, 1, -2, -highest, -highest + 1, highest - 1, highest - 2, highest // 2, rng.randrange(-highest, highest)))


def subscription(*topics: str) -> bytes:
    """Subscription of a consumer that joins a group."""
    return struct.pack(">hi", 0, len(topics)) + b"".join(struct.pack(">h", len(name)) + name.encode() for name in topics) + struct.pack(">i", -1)


def assignment(topic: str, partitions: int) -> bytes:
    """Assignment of a consumer."""
    return struct.pack(f">hih{len(topic)}si{partitions}ii", 0, 1, len(topic), topic.encode(), partitions, *range(partitions), -1)


def records(rng: Random, known: Known) -> bytes:
    """A record batch with a correct CRC. Half of them have an extreme value in one header field."""
    many = rng.choice((1, 1, 3, 50))
    made = [Record(0, 1_700_000_000_000 + n, rng.choice((None, b"key")), rng.choice((None, b"", b"value" * 20))) for n in range(many)]
    producer = (*known.producer, rng.choice((0, 0, 1, 2**31 - 1))) if rng.random() < 0.4 else (-1, -1, -1)
    batch = build_batch(made, rng.choice((0, 0, 0, 1, 2, 3, 4)), producer, attributes=rng.choice((0, 0, 0, 0x10)))
    if rng.random() < 0.5:
        return bytes(batch)
    fields = list(HEADER.unpack_from(batch))
    place, bits = rng.choice(((0, 63), (1, 31), (2, 31), (5, 6), (6, 31), (7, 63), (8, 63), (9, 63), (10, 15), (11, 31), (12, 31)))
    fields[place] = rng.choice((0, -1, 1, -2, 2**bits - 1, -(2**bits), fields[place] + 1))
    batch[:HEADER_BYTES] = HEADER.pack(
        *(_fit(value, size) for value, size in zip(fields, (63, 31, 31, 7, 32, 15, 31, 63, 63, 63, 15, 31, 31), strict=True))
    )
    seal(batch)
    return bytes(batch)


def _fit(value: int, bits: int) -> int:
    return value if -(2**bits) <= value < 2**bits else 0
