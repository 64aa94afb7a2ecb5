"""The header with which a record says which texts of its JSON value are decimals, times, dates or UUIDs.

Its content is a JSON object in the form of the value: {"amount":"decimal","items":{"price":"decimal"}}. A list has the entry of its items,
and the name "*" stands for all names of a map.
"""

from __future__ import annotations

from typing import Any

TYPES_HEADER = "chronik.types"
ANY_NAME = "*"

Meanings = dict[str, Any]
"""By name of a field: decimal, timestamp, date, time or uuid, or the `Meanings` of the fields inside it."""
