"""The references of all keys and all metrics, and the fixture's names for faults, match the code. `make generate` rewrites them."""

import json
import re
import textwrap
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from broker.config import Kind
from broker.mirror.status import PartitionStatus, State
from broker.node.health import kafka_exporter, metrics, mirrors
from broker.settings.sameness import KEEPING, OTHER_UNITS, SAME
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.api_keys import APIS
from cli.config.keys import KEYS
from supervisor import stats
from tests.unit.node.status_stand_in import node, run  # noqa: F401

DOCS = Path(__file__).parents[2] / "docs"
MARKER = "<!-- The rest is written by `make generate`. -->\n"
IN_OTHER_UNITS = {name for names in OTHER_UNITS.values() for name in names}


@pytest.fixture
def compare(pytestconfig):
    def compare(page, columns, sections):
        text = page.read_text().partition(MARKER)[0] + MARKER
        for title, rows in sections.items():
            text += f"\n## {title}\n\n" + "".join(f"| {' | '.join(row)} |\n" for row in (columns, ["---"] * len(columns), *rows))
        if pytestconfig.getoption("--rewrite-golden", default=False):
            page.write_text(text)
        assert page.read_text() == text, "run `make generate`"

    return compare


def quoted(names):
    return ", ".join(f"`{name}`" for name in names)


def shown(key, value):
    for unit, size in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if key.kind is Kind.SIZE and value and not value % size:
            return f"{value // size}{unit}"
    return "unset" if value == "" else json.dumps(value)


def allowed(key):
    if key.kind not in (Kind.INT, Kind.SIZE, Kind.MS, Kind.SECONDS):
        return quoted(key.choices) or key.kind.value
    high = key.ceiling or key.high
    return shown(key, key.low) + (" or more" if high == 2**63 - 1 else f" to {shown(key, high)}")


def test_the_page_of_keys_is_up_to_date(compare):
    sections = {}
    for key in KEYS.values():
        section, _, name = key.name.rpartition(".")
        meaning = key.doc + (f" Also {quoted(key.env)}." if key.env else "")
        sections.setdefault(f"`[{section}]`" if section else "Top level", []).append((f"`{name}`", shown(key, key.default), allowed(key), meaning))
    compare(DOCS / "reference" / "configuration-keys.md", ("key", "default", "values", "meaning"), sections)


def test_the_page_of_differing_nodes_is_up_to_date(compare):
    sections = {
        "Settings that delete or protect data": [(f"`{name}`", rule.text) for name, rule in sorted(KEEPING.items())],
        "Other keys and settings that must be the same": [(f"`{name}`", "the node's own") for name in sorted(SAME - IN_OTHER_UNITS)],
    }
    compare(DOCS / "reference" / "same-on-all-nodes.md", ("name", "while nodes differ, this value counts"), sections)


def metric_rows(module, families):
    found = {one.name: (one.kind, quoted(one.samples[0].labels), one.help) for one in families if one.samples}
    named = re.findall(r'"((?:chronik|kraft|kafka)_\w+)"', Path(module.__file__).read_text())
    assert set(named) <= set(found), "the stand-ins must give each metric a sample"
    return [(f"`{name}`", *row) for name, row in sorted(found.items())]


def test_the_page_of_metrics_is_up_to_date(compare, node):  # noqa: F811
    view = run(node)
    node.base.memory.account("log")
    member = MagicMock(consumer_lag=node.progress.member.consumer_lag)
    supervisor = MagicMock(workers=[MagicMock(channel=MagicMock(errors={"timeout": 0}))])
    mirror = MagicMock(partitions=lambda: [PartitionStatus("orders", 0, State.COPYING)])
    sections = {
        "Node": metric_rows(metrics, view.families()),
        "Mirrors": metric_rows(mirrors, mirrors.mirror_families({"old": mirror})),
        "Supervisor": metric_rows(stats, stats.families(supervisor)),
        "Names of kafka_exporter": metric_rows(kafka_exporter, kafka_exporter.families(member, node.image, 1, is_controller=True)),
    }
    compare(DOCS / "reference" / "metrics.md", ("metric", "type", "labels", "meaning"), sections)


def test_the_names_for_faults_are_up_to_date(pytestconfig):
    text = (
        '"""The names that faults accept, for type checkers and editors. Written by `make generate`."""\n\nfrom typing import Literal\n\n# fmt: off\n'
    )
    for kind, names in (("ApiName", [api.name for api in APIS.values()]), ("ErrorName", ErrorCode.__members__)):
        lines = textwrap.wrap(" ".join(f'"{name}",' for name in names), 140)
        text += f"{kind} = Literal[\n" + "".join(f"    {line}\n" for line in lines) + "]\n"
    module = DOCS.parent / "chronik" / "testing" / "names.py"
    if pytestconfig.getoption("--rewrite-golden", default=False):
        module.write_text(text)
    assert module.read_text() == text, "run `make generate`"
