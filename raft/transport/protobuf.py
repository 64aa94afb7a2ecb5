"""Imports the generated protobuf classes on a thread when they are first needed. This saves 35 ms at start; replication does not use them."""

from __future__ import annotations

import asyncio
import importlib
from types import ModuleType
from typing import Any

RAFT = "raft.transport.chronik_raft_pb2"
CLUSTER = "raft.transport.chronik_cluster_pb2"
_loaded: dict[str, ModuleType] = {}
"""`sys.modules` also has modules that another thread is still importing."""


async def load(name: str) -> ModuleType:
    """Return the module `name`. Imports it on a thread if necessary."""
    if name not in _loaded:
        _loaded[name] = await asyncio.to_thread(importlib.import_module, name)
    return _loaded[name]


async def raft_classes() -> ModuleType:
    return await load(RAFT)


async def cluster_classes() -> ModuleType:
    return await load(CLUSTER)


def parse(message_class: Any, data: bytes) -> Any:
    """Decode a message. Raises ValueError if it is malformed."""
    from google.protobuf.message import DecodeError

    try:
        return message_class.FromString(data)
    except DecodeError as error:
        raise ValueError(f"malformed {message_class.DESCRIPTOR.name}: {error}") from None
