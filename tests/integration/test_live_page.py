"""The page of the live feed in a real browser: Chromium, driven over its DevTools protocol. CHRONIK_SCREENSHOT=FILE writes a picture."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import urllib.request
from base64 import b64decode
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from websockets.sync.client import connect

from tests.integration.support import make_topic, produce, producer_of
from tests.integration.test_security import PASSWORD, kraft_ctl
from tests.processes import ProcessCluster, wait_until

CHROMIUM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium: apt-get install chromium")


class Browser:
    """One page. Use it as a context manager."""

    def __init__(self, directory: Path) -> None:
        self._open = ExitStack()
        flags = ["--headless=new", "--no-sandbox", "--remote-debugging-port=0", f"--user-data-dir={directory}", "--window-size=1000,600"]
        process = subprocess.Popen([str(CHROMIUM), *flags, "about:blank"], stderr=subprocess.DEVNULL)
        self._open.callback(process.wait)
        self._open.callback(process.kill)
        port_file = directory / "DevToolsActivePort"
        wait_until("the browser", lambda: port_file.read_text().count("\n"))
        with urllib.request.urlopen(f"http://127.0.0.1:{port_file.read_text().split()[0]}/json/list", timeout=20) as response:
            (page,) = (target for target in json.load(response) if target["type"] == "page")
        self._socket = self._open.enter_context(connect(page["webSocketDebuggerUrl"], max_size=None))
        self._last = 0

    def ask(self, method: str, **params: Any) -> Any:
        self._last += 1
        self._socket.send(json.dumps({"id": self._last, "method": method, "params": params}))
        while (answer := json.loads(self._socket.recv(timeout=30))).get("id") != self._last:
            pass
        return answer["result"]

    def run(self, script: str) -> Any:
        """The value of an expression in the page."""
        answer = self.ask("Runtime.evaluate", expression=script, returnByValue=True)
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def __enter__(self) -> Browser:
        return self

    def __exit__(self, *_: object) -> None:
        self._open.close()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path / "nodes", 1) as running:
        yield running


def test_records_are_shown_filtered_and_paused(cluster: ProcessCluster, tmp_path: Path) -> None:
    topic, producer = make_topic(cluster, "orders", replicas=1), producer_of(cluster)
    make_topic(cluster, "payments", replicas=1)
    with Browser(tmp_path / "browser") as page:

        def shown() -> list[str]:
            found: list[str] = page.run('[...document.querySelectorAll("article")].map((one) => one.lastChild.textContent)')
            return found

        page.ask("Page.navigate", url=f"http://127.0.0.1:{cluster.nodes[1].admin}/live")
        wait_until("the topics", lambda: page.run('document.querySelectorAll("nav input").length') == 2)
        page.run('document.getElementById("start").value = "beginning"; document.querySelector("nav input[value=orders]").click()')
        produce(producer, topic, [b"<img src=x onerror=alert(1)>", b'{"id": 1, "customer": {"name": "Ann", "city": "Bern"}}'])
        wait_until("two records", lambda: len(shown()) == 2)
        assert shown()[1] == "<img src=x onerror=alert(1)>" and page.run('document.querySelectorAll("main img").length') == 0

        page.run('document.querySelector("details").open = true')
        wait_until("the fields of the record", lambda: page.run('document.querySelectorAll("details details").length') == 1)
        if picture := os.environ.get("CHRONIK_SCREENSHOT"):
            Path(picture).write_bytes(b64decode(page.ask("Page.captureScreenshot")["data"]))

        page.run('document.getElementById("pause").click()')
        produce(producer, topic, [b'{"id": 2}'])
        assert len(shown()) == 2 and "paused" in page.run('document.getElementById("state").textContent')
        page.run('document.getElementById("pause").click()')
        wait_until("the record that arrived during the pause", lambda: len(shown()) == 3)

        page.run('const filter = document.getElementById("filter"); filter.value = "$.id>1"; filter.onchange()')
        wait_until("one record", lambda: shown() == ['{"id":2}'])

        page.run('navigator.clipboard.writeText = (text) => { window.copied = text; }; document.querySelector("article button").click()')
        assert '{"id": 2}' in kraft_ctl(cluster, *page.run("window.copied").split()[1:]).stdout
    assert cluster.surprises() == []


@pytest.mark.long
def test_the_page_asks_for_a_login(tmp_path: Path) -> None:
    environment = {"CHRONIK_KAFKA__SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512"}
    with ProcessCluster(tmp_path / "nodes", 1, environment) as cluster, Browser(tmp_path / "browser") as page:
        assert kraft_ctl(cluster, "user", "create", "ann", text=PASSWORD).returncode == 0
        for command in (("topic", "create", "orders"), ("produce", "orders")):
            assert kraft_ctl(cluster, *command, "--user", "ann", text="secret\n", CHRONIKCTL_PASSWORD=PASSWORD).returncode == 0
        page.ask("Page.navigate", url=f"http://127.0.0.1:{cluster.nodes[1].admin}/live")
        wait_until("the topic", lambda: page.run('document.querySelectorAll("nav input").length'))
        page.run('byId("start").value = "beginning"; document.querySelector("nav input").click()')
        for password in ("wrong", PASSWORD):
            wait_until("the form", lambda: not page.run('byId("login").hidden'))
            page.run(f'byId("user").value = "ann"; byId("password").value = {json.dumps(password)}; byId("login").requestSubmit()')
        wait_until("the record", lambda: "secret" in page.run('byId("records").textContent'))
