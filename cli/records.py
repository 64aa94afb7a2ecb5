"""Decodes the content of log entries for `debug wal-dump --records`: records, metadata, members, commands."""

from __future__ import annotations

from typing import Any

import msgspec

from broker.metadata.builder import RESOURCE_BROKER
from broker.metadata.records import ConfigChanged, CredentialChanged, MirrorChanged, Record, decode_records
from broker.partition.copy_state import CopyState
from broker.partition.kept import Kept
from broker.partition.shares import ShareCommand
from broker.partition.state import LogStart, decode_command
from broker.partition.tier_state import TierState
from broker.settings import BROKER_SETTINGS, unknown_setting
from chronik._base.errors import WalError
from chronik._kafka.records.reader import RecordError, read_batches
from raft.core.membership import MembershipFormatError, decode
from raft.core.replica_id import node_of
from wal.entry import META_TOPIC_ID, Buffer
from wal.tools.contents import FrameInfo

Row = dict[str, Any]
HIDDEN = "[hidden]"


def content_of(info: FrameInfo) -> list[Row]:
    """The content of an entry, one row per record. Empty if it has none."""
    if info.checksum != "ok" or not len(info.payload):
        return []
    kind = info.kind.removesuffix(" (repeated)")
    try:
        if kind == "configuration":
            members = decode(bytes(info.payload))
            return [{"voters": sorted(map(node_of, members.voters)), "learners": sorted(map(node_of, members.learners))}]
        if kind == "data" and info.topic_id == META_TOPIC_ID.hex():
            return [_metadata(record) for record in decode_records(info.payload)]
        if kind == "data":
            return records_of(info.payload)
        if kind == "command":
            command = decode_command(bytes(info.payload))
            if isinstance(command, TierState):
                return [{"tier": msgspec.to_builtins(msgspec.structs.asdict(command))}]
            if isinstance(command, Kept):
                return [{"thinned_below": command.end_offset, "kept": [list(one) for one in command.ranges(0, command.end_offset)]}]
            if isinstance(command, CopyState):
                return [{"mirror": msgspec.structs.asdict(command)}]
            if isinstance(command, ShareCommand):
                return [{"share_groups": msgspec.to_builtins(msgspec.structs.asdict(command))}]
            return [{"log_start_offset": command.offset} if isinstance(command, LogStart) else {"expired_producers": list(command.producer_ids)}]
    except (WalError, MembershipFormatError) as error:
        return [{"error": str(error)}]
    return []


def records_of(batches: Buffer) -> list[Row]:
    try:
        return [_shown(record._asdict()) for record in read_batches(batches)]
    except RecordError as error:
        return [{"error": str(error)}]


def _metadata(record: Record) -> Row:
    """A record of `__meta`, without secrets: dumps are sent to others."""
    row: Row = _shown(msgspec.to_builtins(record, builtin_types=(bytes,)))
    if isinstance(record, CredentialChanged) and record.credential is not None:
        row["credential"] = HIDDEN
    if isinstance(record, MirrorChanged) and record.mirror is not None:
        row["mirror"]["access"] = HIDDEN
    if isinstance(record, ConfigChanged) and record.resource_type == RESOURCE_BROKER and "value" in row:
        definition = BROKER_SETTINGS.get(record.key, unknown_setting(record.key))
        row["value"] = HIDDEN if definition.sensitive else row["value"]
    return row


def _shown(value: Any) -> Any:
    """Bytes become text if they are printable UTF-8, else hexadecimal digits after 0x."""
    if isinstance(value, bytes):
        try:
            text = value.decode()
        except UnicodeDecodeError:
            return f"0x{value.hex()}"
        return text if text.isprintable() else f"0x{value.hex()}"
    if isinstance(value, dict):
        return {_shown(name): _shown(item) for name, item in value.items()}
    return [_shown(item) for item in value] if isinstance(value, list | tuple) else value
