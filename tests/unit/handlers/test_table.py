"""docs/reference/kafka-apis.md, generated from the handlers."""

from __future__ import annotations

from pathlib import Path

import pytest

from broker.node.apis import SERVED_APIS
from chronik._kafka.protocol.api_keys import APIS
from tools.apis_page import REASONS, main, render


@pytest.mark.interpreted("the page is made of docstrings of modules, which compiled ones do not have")
def test_the_page_is_up_to_date() -> None:
    assert main(["--check"]) == 0, "run python -m tools.apis_page"


def test_every_api_key_is_listed_once() -> None:
    page = render()
    rows = [line.split("|")[1].strip() for line in page.splitlines() if line.startswith("|")]
    numbers = [int(cell) for cell in rows if cell.isdigit()]
    numbers += [key for key, api in APIS.items() if f" {api.name} ({key})" in page]
    assert sorted(numbers) == sorted(APIS)


def test_apis_that_are_not_served_have_a_reason() -> None:
    assert set(APIS) - {api.key for api in SERVED_APIS.values()} <= set(REASONS)


def test_the_highest_version_of_the_definitions_is_served() -> None:
    """But two-phase commit, which is unstable in Kafka itself (KIP-939)."""
    lower = {api.key: api.versions[1] for api in SERVED_APIS.values() if api.versions[1] != APIS[api.key].last_version}
    assert lower == {22: 5}


def test_check_fails_when_the_page_differs(tmp_path: Path) -> None:
    page = tmp_path / "docs" / "page.md"
    assert main(["--check", "--output", str(page)]) == 1
    assert main(["--output", str(page)]) == 0
    assert main(["--check", "--output", str(page)]) == 0
