"""Recognises statements that would write to a topic in another database, and names the way that works here."""

from __future__ import annotations

import re
from collections.abc import Callable

import duckdb

from chronik._sql.errors import SqlError

_COMMENTS = r"(?:\s|--[^\n]*+|/\*.*?\*/)*+"
_NAME = r"""(?P<quote>["']?)(?P<name>[\w.-]++)(?P=quote)"""
_INTO_TABLE = (
    re.compile(rf"{_COMMENTS}insert\s+(?:or\s+\w+\s+)?into\s+{_NAME}", re.IGNORECASE | re.DOTALL),
    re.compile(rf"{_COMMENTS}copy\s+{_NAME}\s*(?:\([^)]*\)\s*)?from\b", re.IGNORECASE | re.DOTALL),
)
_TO_FILE = re.compile(rf"{_COMMENTS}copy\b.*[\s)]to\s+{_NAME}\s*(?:(?:with\s*)?\(.*\))?[\s;]*$", re.IGNORECASE | re.DOTALL)
_HAS_TABLE = "select 1 from information_schema.tables where lower(table_name) = lower(?) and table_type <> 'VIEW'"


def check_writes_no_topic(
    statement: str, connection: duckdb.DuckDBPyConnection, topics: Callable[[], list[str]], note: Callable[[str], None]
) -> None:
    """A table of the user's own, and a file in single quotes, may have the name of a topic. Raises SqlError."""
    to_file = _TO_FILE.match(statement)
    found = to_file or _INTO_TABLE[0].match(statement) or _INTO_TABLE[1].match(statement)
    topic = found and next((one for one in topics() if one.lower() == found["name"].lower()), None)
    if not found or not topic:
        return
    way = f"""To write rows to topic {topic}, run `chronik sql "QUERY" --into {topic}`, or call chronik.write_topic"""
    if to_file and to_file["quote"] == "'":
        note(f"'{found['name']}' is a file, not the topic. {way}")
    elif to_file:
        raise SqlError("query", f"copy writes only files. {way}. For a file, write './{topic}'")
    elif not connection.execute(_HAS_TABLE, [topic]).fetchall():
        raise SqlError("query", f"a statement cannot change a topic. {way}")
