"""Finds the places in DuckDB's plan of a statement where a number can be rounded or overflow.

DuckDB gives two decimals a common type with the whole digits of the larger. If that needs more than 38 digits, it drops some after the point.
Beside a double, any number becomes a double. It serializes no plan that reads Arrow, so the plan is made for empty views of the same types.
DuckDB documents the function that serializes a plan, but not its fields. So a known statement shows whether they are still understood.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa

from chronik._sql.numbers.casts import Declared
from chronik._sql.numbers.stand_ins import no_rows
from chronik._sql.types import DIGITS_MAX, SHORT_DIGITS_MAX

WHOLE_DIGITS_MIN = 10
"""A sum or product with less room before the point may well overflow."""
_ARITHMETIC = ("+", "-", "*")
_CHOOSING = re.compile(
    r"LOGICAL_(PROJECTION|EXPRESSION_GET)|OPERATOR_COALESCE|CASE_EXPR|WINDOW_(LAG|LEAD)|least|greatest|(list|array|unpivot|map)_\w+"
)
"""The operators and functions that pass the values of several arguments on."""
_COMPARED = ("distinct_targets", "groups", "conditions")
"""The fields of an operator with the values by which it matches rows."""
_PLAN = "select json_serialize_plan(?, skip_default := true)"
_KNOWN = """
select distinct greatest(id, size) as most, coalesce(rate, price) * rate as product
from (values (1::bigint, 1e0, 1::decimal(38, 30), 1::decimal(38, 2))) as known(id, size, rate, price)
"""
_MISREAD = (LookupError, TypeError, AttributeError, ValueError)
"""The errors from a plan of another shape."""

Node = dict[str, Any]
Tables = Mapping[str, pa.Schema | str]
"""By name, the columns of each table, or a query that has them and no rows."""


class UnknownPlanError(Exception):
    """DuckDB's plans have a form that this module does not understand."""


class Rounding(NamedTuple):
    """A decimal with `scale` digits after the point is converted to a type that has only `kept`."""

    scale: int
    kept: int


@dataclass(slots=True)
class Risks:
    """What the plan of one statement does to numbers and rows, without the casts that the user has written."""

    roundings: list[Rounding] = field(default_factory=list)
    doubles: Counter[tuple[int, str]] = field(default_factory=Counter)
    """The places where an integer or a decimal is passed on as a double, by position and name."""
    overflows: int = 0
    """The sums and products whose type has little room."""
    scale_max: int = 0
    """The most digits after the point that the type of an expression has."""
    compared: set[str] = field(default_factory=set)
    """The names of the columns by which rows are grouped, joined or told apart."""

    @property
    def exact_scale(self) -> int:
        """No exact value of the statement has more digits after the point. Each rounding may have hidden some from the expressions after it."""
        return self.scale_max + sum(one.scale - one.kept for one in self.roundings)


class Planner:
    """Plans statements on the user's own connection, which alone sees temporary tables, views and macros."""

    def __init__(self, connection: duckdb.DuckDBPyConnection) -> None:
        self.connection = connection
        self.declared = Declared()
        self._understands_plans = self._reads_known_plan()

    def _reads_known_plan(self) -> bool:
        try:
            risks = self._read(_KNOWN, {})
        except _MISREAD:
            return False
        if risks is None or risks.doubles.total() != 1:
            return False
        return risks == Risks([Rounding(30, 2)], risks.doubles, overflows=1, scale_max=32, compared={"most", "product"})

    def risks(self, statement: str, tables: Tables) -> Risks | None:
        """Read a plan. None if the statement has a mistake, or no serialized plan. It unregisters the tables. Raises UnknownPlanError."""
        if not self._understands_plans:
            raise UnknownPlanError
        try:
            return self._read(statement, tables)
        except _MISREAD as error:
            raise UnknownPlanError from error

    def _read(self, statement: str, tables: Tables) -> Risks | None:
        try:
            plan = json.loads(self._plan(statement, tables))
        except duckdb.Error, RecursionError:
            return None
        if plan["error"]:
            return None
        risks = Risks()
        for parent, node in _nodes(plan):
            risks.compared.update(one.get("alias", "") for _, one in _nodes(_compared(node)))
            if isinstance(node.get("return_type"), dict):
                risks.scale_max = max(risks.scale_max, _scale(node["return_type"]))
            if node["type"] == "OPERATOR_CAST":
                self._add_cast(node, parent, statement, risks)
            elif _name(node) in _ARITHMETIC:
                risks.overflows += _lacks_room(node["return_type"])
        return risks

    def _plan(self, statement: str, tables: Tables) -> str:
        try:
            for name, table in tables.items():
                query = table if isinstance(table, str) else no_rows(self.connection.from_arrow(pa.Table.from_batches([], table)))
                self.connection.register(name, self.connection.sql(query))
            return str(self.connection.execute(_PLAN, [statement]).fetchall()[0][0])
        finally:
            for name in tables:
                self.connection.unregister(name)

    def _add_cast(self, cast: Node, parent: str, statement: str, risks: Risks) -> None:
        is_literal = cast["children"][0]["type"] == "VALUE_CONSTANT"
        counts_doubles = _CHOOSING.fullmatch(parent) is not None and not is_literal
        position = cast.get("query_location", -1)
        for source, target in _pairs(cast["arguments"][0], cast["return_type"]):
            if target["id"] == "DOUBLE":
                is_exact = source["id"] in ("DECIMAL", "BIGINT", "UBIGINT", "HUGEINT")
                if counts_doubles and is_exact and not self.declared.asks_for_double(statement, position):
                    risks.doubles[position, cast.get("alias", "")] += 1
            elif source["id"] == target["id"] == "DECIMAL":
                _, scale = _digits(source)
                digits, kept = _digits(target)
                if kept < scale and not self.declared.asks_for_decimal(statement, position, digits, kept):
                    risks.roundings.append(Rounding(scale, kept))


def _compared(node: Node) -> list[Any]:
    """Return the expressions by which an operator matches rows."""
    if node["type"] not in ("LOGICAL_EXCEPT", "LOGICAL_INTERSECT"):
        return [node.get(name) for name in _COMPARED]
    while node["type"] != "LOGICAL_PROJECTION" and node.get("children"):
        node = node["children"][-1]
    return [node.get("expressions")]


def _nodes(plan: Node | list[Any]) -> Iterator[tuple[str, Node]]:
    """Yield the operators and expressions, each with the name of the one that contains it."""
    waiting: list[tuple[str, Any]] = [("", plan)]
    while waiting:
        parent, item = waiting.pop()
        if isinstance(item, list):
            waiting += [(parent, one) for one in item]
        elif isinstance(item, dict):
            if "expression_class" in item or str(item.get("type")).startswith("LOGICAL_"):
                yield parent, item
                parent = _name(item)
            waiting += [(parent, one) for one in item.values()]


def _name(node: Node) -> str:
    return str(node["qname"]["path"][-1] if node["type"] == "BOUND_FUNCTION" else node["type"])


def _pairs(source: Node, target: Node) -> Iterator[tuple[Node, Node]]:
    """The types of single values before and after a cast."""
    own = source.get("type_info", {})
    new = target.get("type_info", {})
    if "child_type" in own and "child_type" in new:
        yield from _pairs(own["child_type"], new["child_type"])
    elif "child_types" in own and "child_types" in new:
        by_name = {one["first"].lower(): one["second"] for one in new["child_types"] if one.get("first")}
        for child, in_place in zip(own["child_types"], new["child_types"], strict=False):
            yield from _pairs(child["second"], by_name.get(child.get("first", "").lower(), in_place["second"]))
    else:
        yield source, target


def _digits(kind: Node) -> tuple[int, int]:
    """All digits of a decimal type, and those after the point."""
    return kind["type_info"]["width"], kind["type_info"].get("scale", 0)


def _scale(kind: Node) -> int:
    """The most digits after the point of the decimals in a type."""
    return max((_digits(one)[1] for one, _ in _pairs(kind, kind) if one["id"] == "DECIMAL"), default=0)


def _lacks_room(kind: Node) -> bool:
    """DuckDB keeps a result at 18 digits if its operands have no more, and at 38 in any case."""
    if kind["id"] != "DECIMAL":
        return False
    digits, scale = _digits(kind)
    return digits == SHORT_DIGITS_MAX or DIGITS_MAX - scale < WHOLE_DIGITS_MIN
