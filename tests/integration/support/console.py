"""The console in Chromium. With SCREENSHOTS=FOLDER, the tests leave a picture of each view there."""

import os
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from tests.support.conditions import WAIT_S
from tools.harness.browser import find_chromium

MARKS = [pytest.mark.slow, pytest.mark.timeout(300), pytest.mark.skipif(not find_chromium(), reason="chromium is not on the PATH")]
PATIENCE_MS = 1000 * WAIT_S
expect.set_options(timeout=PATIENCE_MS)


class Console:
    def __init__(self, page, url):
        self.page, self.url = page, url
        self.dialog = page.get_by_role("dialog")

    def open(self, view):
        self.page.goto(f"{self.url}/console/#/{view}")

    def sees(self, *texts):
        for text in texts:
            expect(self.page.locator("body")).to_contain_text(text)

    def button(self, name, within=None):
        return (within or self.page).get_by_role("button", name=name, exact=True)

    def row(self, text):
        return self.page.get_by_role("row").filter(has_text=text)

    def fill(self, fields, within=None):
        for label, value in fields.items():
            field = (within or self.page).get_by_label(label, exact=True)
            if field.evaluate("field => field.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(value)

    def act(self, opener, fields=None, within=None, refused=""):
        """Open a dialog, fill it in and submit it."""
        self.button(opener, within).click()
        self.fill(fields or {}, self.dialog)
        expect(self.dialog.locator(".loading")).to_have_count(0)
        self.photograph(f"dialog {opener}")
        self.dialog.locator("[type=submit]").click()
        if refused:
            expect(self.dialog.get_by_role("alert")).to_contain_text(refused)
            self.page.keyboard.press("Escape")
        expect(self.dialog).to_be_hidden()

    def photograph(self, name):
        if folder := os.environ.get("SCREENSHOTS"):
            expect(self.page.locator(".loading")).to_have_count(0)
            self.page.screenshot(path=f"{folder}/{name.lower().replace(' ', '-')}.png")


@contextmanager
def opened(browser, url):
    """Fails if a script fails or the content security policy blocks something."""
    with browser.new_context(viewport={"width": 1360, "height": 900}, timezone_id="UTC", ignore_https_errors=True) as context:
        page, errors = context.new_page(), []
        page.set_default_timeout(PATIENCE_MS)
        page.on("pageerror", lambda error: errors.append(error.stack))
        page.on("console", lambda line: line.type == "error" and "Failed to load resource" not in line.text and errors.append(line.text))
        yield Console(page, url)
        assert errors == [], errors
