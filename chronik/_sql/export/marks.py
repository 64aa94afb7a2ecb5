"""Keeps the position of an export in a Delta table, as application transactions. These are committed with the files, and outlive the log."""

from __future__ import annotations

from dataclasses import dataclass

from deltalake import DeltaTable, Transaction

from chronik._sql.errors import SqlError
from chronik._sql.position import Position

_ID_PARTS = {"id-high": slice(0, 6), "id-middle": slice(6, 12), "id-low": slice(12, 16)}
"""The version of a transaction has 63 bits."""


@dataclass(frozen=True, slots=True)
class Marks:
    """The transactions of one topic. Those of upserts have other names, so no export that appends takes the position for its own."""

    topic: str
    is_upsert: bool

    def exist(self, table: DeltaTable) -> bool:
        return table.transaction_version(self._name("partitions")) is not None

    def read(self, table: DeltaTable, uri: str) -> Position | None:
        """Raises SqlError."""
        count = table.transaction_version(self._name("partitions"))
        if count is None:
            return None

        def number(part: str | int) -> int:
            found = table.transaction_version(self._name(part))
            if found is None:
                raise SqlError("failed", f"{uri} has only a part of its position; unset its property delta.setTransactionRetentionDuration")
            return found

        topic_id = b"".join(number(name).to_bytes(part.stop - part.start) for name, part in _ID_PARTS.items())
        position = Position(self.topic, topic_id, tuple(map(number, range(count))), number("cluster"))
        if not table.transaction_version(self._name("accepts")):
            return position
        return position.accepting({partition: number(f"accepted-{partition}") for partition in range(count)})

    def of(self, position: Position) -> list[Transaction]:
        numbers: dict[str | int, int] = {name: int.from_bytes(position.topic_id[part]) for name, part in _ID_PARTS.items()}
        numbers |= {"cluster": position.cluster, "partitions": len(position.offsets)}
        numbers.update(enumerate(position.offsets))
        numbers["accepts"] = int(bool(position.accepted))
        if position.accepted:
            numbers |= {f"accepted-{partition}": position.accepted.get(partition, 0) for partition in range(len(position.offsets))}
        return [Transaction(self._name(part), number) for part, number in numbers.items()]

    def _name(self, part: str | int) -> str:
        return f"{'chronik-upsert' if self.is_upsert else 'chronik'}/{self.topic}/{part}"
