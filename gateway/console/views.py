"""Binary formats that a record does not name, so that the user has to choose them."""

from __future__ import annotations

from typing import Literal

import msgspec

from chronik._formats import exact_json

View = Literal["auto", "hex", "integer", "unsigned", "msgpack"]


def text_of(data: bytes, view: View) -> str:
    """Integers are big-endian, as Kafka's serializers write them. Raises ValueError if the data has another format."""
    if view == "hex":
        return data.hex(" ")
    if view == "msgpack":
        try:
            return exact_json.dumps(msgspec.to_builtins(msgspec.msgpack.decode(data), str_keys=True))
        except (msgspec.DecodeError, ValueError, TypeError, RecursionError) as error:
            raise ValueError(f"it cannot be shown as MessagePack: {error}") from None
    if len(data) not in (1, 2, 4, 8):
        raise ValueError(f"an integer has 1, 2, 4 or 8 bytes, but this has {len(data)}")
    return str(int.from_bytes(data, signed=view == "integer"))
