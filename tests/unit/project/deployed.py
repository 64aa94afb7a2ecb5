"""The metrics that the files in `deploy/` name."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[3]
DEPLOY = ROOT / "deploy"
RULES = DEPLOY / "prometheus" / "chronik.rules.yml"


def panels() -> Iterator[str]:
    """The expressions of the dashboard."""
    board = json.loads((DEPLOY / "grafana" / "chronik.json").read_text())
    yield from (target["expr"] for panel in board["panels"] for target in panel["targets"])


def named_metrics() -> set[str]:
    """All metrics of a node that the rules, the dashboard and their page use. Names of recording rules contain colons."""
    page = (ROOT / "docs" / "operations" / "monitoring.md").read_text()
    texts = "\n".join([*re.findall(r"expr: (.*)", RULES.read_text()), *panels(), *re.findall(r"`(chronik_.*?)`", page)])
    names = re.findall(r"(?<![\w:])(?:chronik|kraft)_\w+(?![\w:])", texts)
    return {re.sub(r"_(?:bucket|sum|count)$", "", name) for name in names}
