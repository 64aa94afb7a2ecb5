"""The page of the live feed in a real browser: the machine's Chromium, driven by Playwright. CHRONIK_SCREENSHOT=FILE writes a picture."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Error, Page, expect, sync_playwright

from tests.integration.support.clients import make_topic, produce, producer_of
from tests.integration.support.commands import PASSWORD, kraft_ctl
from tests.integration.support.feeds import local_token
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster

CHROMIUM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
pytestmark = [pytest.mark.slow, pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium: apt-get install chromium")]


@pytest.fixture
def page() -> Iterator[Page]:
    """A page on which no script may fail."""
    expect.set_options(timeout=1000 * WAIT_S)
    errors: list[Error] = []
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=CHROMIUM) as browser:
        opened = browser.new_page(viewport={"width": 1000, "height": 680})
        opened.on("pageerror", lambda error: errors.append(error))
        yield opened
    assert errors == []


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path / "nodes", 1, {"CHRONIK_ADMIN_CONSOLE": "off"}) as running:
        yield running


def show_orders(page: Page, cluster: ProcessCluster) -> None:
    page.goto(f"http://127.0.0.1:{cluster.nodes[1].admin}/live")
    page.get_by_label("Start").select_option("beginning")
    page.get_by_role("button", name="orders").click()


def test_records_are_shown_filtered_and_paused(cluster: ProcessCluster, page: Page) -> None:
    topic, producer = make_topic(cluster, "orders", replicas=1), producer_of(cluster)
    make_topic(cluster, "payments", replicas=1)
    values = page.locator("td.value")
    show_orders(page, cluster)
    expect(page.locator(".topics button")).to_have_count(2)
    produce(producer, topic, [b"<img src=x onerror=alert(1)>", b'{"id": 1, "customer": {"name": "Ann", "city": "Bern"}}'])
    expect(values).to_have_text(['{"id": 1, "customer": {"name": "Ann", "city": "Bern"}}', "<img src=x onerror=alert(1)>"])

    opener = page.locator("td button").first
    opener.click()
    expect(page.locator("pre .name").first).to_have_text('"id"')
    if picture := os.environ.get("CHRONIK_SCREENSHOT"):
        page.screenshot(path=picture)
    opener.click()

    page.get_by_role("button", name="Pause").click()
    produce(producer, topic, [b'{"id": 9007199254740993}'])
    page.wait_for_timeout(500)  # without the pause, the record would arrive
    expect(page.get_by_role("status")).to_have_text("2 records, paused")
    page.get_by_role("button", name="Continue").click()
    expect(values).to_have_count(3)

    page.get_by_label("Filter").fill("$.id>1")
    page.keyboard.press("Enter")
    expect(values).to_have_text(['{"id": 9007199254740993}'])

    opener.click()
    command = page.get_by_text("chronik consume").inner_text()
    assert '{"id": 9007199254740993}' in kraft_ctl(cluster, *command.split()[1:]).stdout
    assert cluster.nodes[1].get("/console/")[0] == 404
    assert cluster.surprises() == []


@pytest.mark.long
def test_the_page_asks_for_a_login(tmp_path: Path, page: Page) -> None:
    with ProcessCluster(tmp_path / "nodes", 1, {"CHRONIK_KAFKA__SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512"}) as cluster:
        assert kraft_ctl(cluster, "user", "create", "ann", text=PASSWORD).returncode == 0
        for command in (("topic", "create", "orders"), ("produce", "orders")):
            assert kraft_ctl(cluster, *command, "--user", "ann", text="secret\n", CHRONIKCTL_PASSWORD=PASSWORD).returncode == 0
        page.on("dialog", lambda question: question.accept(local_token(cluster.nodes[1])))
        show_orders(page, cluster)
        for password in ("wrong", PASSWORD):
            page.get_by_label("User").fill("ann")
            page.get_by_label("Password").fill(password)
            page.get_by_role("button", name="Log in").click()
        expect(page.locator("td.value")).to_contain_text("secret")


def test_the_fonts_load_although_the_console_is_off(cluster: ProcessCluster, page: Page) -> None:
    page.goto(f"http://127.0.0.1:{cluster.nodes[1].admin}/live")
    assert page.evaluate("Promise.all([...document.fonts].map(font => font.load().then(() => font.family)))") == ["Inter", "JetBrains Mono"]
