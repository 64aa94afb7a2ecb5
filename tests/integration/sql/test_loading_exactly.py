"""Random tables are loaded in each way, copied, exported and queried. Each cell must arrive exactly, or a message must name it."""

import csv
import os
import random
import re
import signal
import warnings
from decimal import Decimal
from itertools import count

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable
from obstore.store import LocalStore

import chronik
from chronik._sql.columns import column_names
from chronik._sql.connecting import connect
from chronik._sql.engine import Engine
from chronik._sql.export.delta import Lake
from chronik._sql.export.rounds import Export
from chronik._sql.link import Link
from chronik._sql.types import sql_names
from chronik.testing import Cluster
from cli.ctl.exits import CommandError
from cli.ctl.sql_into import run_into
from tests.support.conditions import WAIT_S
from tests.support.delta_reader import read_rows
from tests.support.examples import examples
from tests.support.random_queries import in_order, random_query
from tests.support.random_tables import ROW, answer, check_stored, is_same, random_table

exact = msgspec.json.Decoder(float_hook=Decimal).decode
FUNCTIONS = {"csv": "read_csv", "tsv": "read_csv", "json": "read_json", "jsonl": "read_ndjson", "parquet": "read_parquet"}
NUMBERS = count()


class RefusedError(Exception):
    pass


class User:
    """Loads into a new topic each time. `said`: the warnings of the last load."""

    def __init__(self, node, capsys):
        self.node = node
        self.source = connect({"bootstrap_servers": node.bootstrap_servers}, None, WAIT_S)
        self.capsys = capsys
        self.said = ""

    def load(self, way, data, options=None):
        """Returns the topic. Raises RefusedError, after checking that nothing is stored."""
        topic = f"t{next(NUMBERS)}"
        try:
            self.said = way(topic, data, options or {})
        except (chronik.SqlError, CommandError) as error:
            assert topic not in self.source.topics()
            raise RefusedError(str(error)) from None
        return topic

    def write(self, topic, data, options):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", chronik.SqlWarning)
            chronik.write_topic(topic, data, csv=options, bootstrap_servers=self.node.bootstrap_servers, timeout=WAIT_S)
        return "\n".join(str(one.message) for one in caught)

    def into(self, topic, query, options):
        engine = Engine(self.source, config={"threads": 1})
        self.capsys.readouterr()
        with engine.connection:
            run_into(engine, self.source, WAIT_S, query, topic, [], options)
        return self.capsys.readouterr().err

    def sql(self, query):
        return chronik.sql(query, bootstrap_servers=self.node.bootstrap_servers, timeout=WAIT_S)

    def parts(self, topic):
        return sorted(((one.value, one.key, one.timestamp) for one in self.node.records(topic)), key=lambda one: exact(one[0])[ROW])


@pytest.fixture
def user(capsys, monkeypatch):
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    with Cluster() as node:
        found = User(node, capsys)
        yield found
        found.source.close()


def ways_to_load(user, table, folder):
    listed = ", ".join(f"'{path}'" for path in table.paths)
    pattern = f"{folder}/*.{table.ending}"
    function = FUNCTIONS[table.ending]
    return [
        (user.write, table.paths[0] if len(table.paths) == 1 else table.paths),
        (user.write, pattern),
        (user.write, folder),
        (user.into, f"from '{table.paths[0] if len(table.paths) == 1 else pattern}'"),
        (user.into, f"select * from '{folder}' as f limit 1000"),
        (user.into, f"from {function}([{listed}])"),
        (user.into, f"from {function}('{pattern}', union_by_name = true) offset 0"),
    ]


def check_loaded(user, topic, table):
    stored = [exact(value) for value, _, _ in user.parts(topic)]
    check_stored(table, stored, user.said)
    return stored


def as_values(value, kind, is_json=False):
    """A cell of an exported file as the JSON value that it stands for."""
    if value is None:
        return None
    if pa.types.is_struct(kind):
        return {source_name(one): as_values(value.get(one.name), one.type, has_json(one)) for one in kind}
    if pa.types.is_list(kind):
        return [as_values(item, kind.value_type, is_json) for item in value]
    return exact(value) if is_json or kind == pa.json_() else value


def source_name(field):
    noted = (field.metadata or {}).get(b"chronik.field")
    return field.name if noted is None else noted.decode()[1:-1]


def has_json(field):
    return (field.metadata or {}).get(b"chronik.text") == b"json"


def with_sql_names(value, found):
    """SQL numbers the fields that it cannot tell apart, unless their object has the type JSON."""
    if not isinstance(value, dict) or not isinstance(found, dict) or value.keys() <= found.keys():
        return value
    return dict(zip(sql_names(list(value)), value.values(), strict=True))


def check_copied_to_files(user, topic, stored, folder):
    sources = list({name: None for row in stored for name in row})
    names = dict(zip(column_names(sources), sources, strict=True))
    fields = f'select * exclude (_partition, _offset, _timestamp, _key, _headers, _tombstone, _error, _raw) from {topic} order by "{ROW}"'
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", chronik.SqlWarning)
        user.sql(";".join(f"copy ({fields}) to '{folder}/out.{ending}'" for ending in ("parquet", "json", "csv")))
    rounded = {name for name in names for one in caught if re.match(f"copy to JSON rounds \\S+ in {re.escape(name)} of", str(one.message))}
    parquet = pq.read_table(folder / "out.parquet")
    typed = [as_values(row, pa.struct(parquet.schema)) for row in parquet.to_pylist()]
    for rows, named in ((typed, ()), (list(map(exact, (folder / "out.json").read_bytes().splitlines())), rounded)):
        for given, found in zip(stored, rows, strict=True):
            assert found.keys() == names.keys()
            for name, cell in found.items():
                assert name in named or is_same(with_sql_names(given.get(names[name]), cell), cell), (name, given.get(names[name]), cell)
    with open(folder / "out.csv", newline="", encoding="utf-8") as file:
        for given, found in zip(typed, csv.DictReader(file), strict=True):
            for name, kind in zip(parquet.schema.names, parquet.schema.types, strict=True):
                if kind == pa.string() or given[name] is None:
                    assert found[name] == (given[name] or "")
                elif not pa.types.is_nested(kind):
                    assert is_same(given[name], exact(re.sub(r"^(-?)\.", r"\g<1>0.", found[name])))


def check_exported(user, topic, stored, folder):
    said = []
    Export(Link(user.source), topic, Lake(str(folder), {}, topic), said.append).catch_up()
    schema = pa.schema(DeltaTable(folder).schema().to_arrow())
    fields = pa.struct([one for one in schema if source_name(one) != one.name or not one.name.startswith("_")])
    rows = sorted((as_values(row, fields) for row in read_rows(LocalStore(folder))), key=lambda row: row[ROW])
    assert said == []
    for given, found in zip(stored, rows, strict=True):
        assert is_same(given, found), (given, found)


def check_query(user, seed, folder):
    def produce(topic, values, headers):
        user.write(topic, pa.table({"_value": values, "_headers": [[{"key": key, "value": value} for key, value in headers]] * len(values)}), {})

    query, cells = random_query(random.Random(seed), folder, produce, f"s{seed}")
    stored = [exact(one.value)["v"] for one in user.node.records(user.load(user.into, query))]
    assert (in_order(stored), user.said) == (in_order(cells), ""), query


def check_table(user, seed, folder):
    """Returns whether the table was loaded without a question."""
    chance = random.Random(seed)
    (folder / "in").mkdir(parents=True)
    table = random_table(chance, folder / "in")
    first, *others = chance.sample(ways_to_load(user, table, folder / "in"), 3)
    options = table.needed
    try:
        topic = user.load(*first, options)
    except RefusedError as refusal:
        options = answer(table, str(refusal))
        if options is None:
            return False
        topic = user.load(*first, options)
    stored = check_loaded(user, topic, table)
    for way in others:
        check_loaded(user, user.load(*way, options), table)
    copy = user.load(*chance.choice(((user.into, f"from {topic}"), (user.write, user.sql(f"from {topic}")))))
    assert (user.parts(copy), user.said) == (user.parts(topic), "")
    check_copied_to_files(user, copy, stored, folder)
    check_exported(user, copy, stored, folder / "delta")
    return options is table.needed


@pytest.mark.slow
def test_each_cell_arrives_exactly_or_is_named(user, tmp_path):
    """SEEDS=100-200 tries others."""
    start, end = map(int, os.environ.get("SEEDS", f"0-{examples(16)}").split("-"))
    loaded = 0
    for seed in range(start, end):
        try:
            loaded += check_table(user, seed, tmp_path / str(seed))
            check_query(user, seed, tmp_path)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    assert loaded >= (end - start) // 2
