"""The operator's own health check, with real commands and a real HTTP server."""

from __future__ import annotations

import asyncio
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import psutil
import pytest

from broker.config import HealthCheckConfig
from broker.node.health.own_check import OwnCheck
from cli.config import ConfigError, load
from tests.support.processes import wait_until

needs_sh = pytest.mark.skipif(sys.platform == "win32", reason="the commands are those of sh")


class Checked:
    def __init__(self, **keys):
        self.tasks = []
        self.now_ms = 0
        config = HealthCheckConfig(**{"failures": 1, "timeout_ms": 60_000, **keys})
        self.check = OwnCheck(config, 1, lambda work: self.tasks.append(asyncio.ensure_future(work)))

    def reason(self):
        return "".join(problem.reason for problem in self.check.problems())

    async def once(self):
        self.now_ms += 10_000
        self.check.run(self.now_ms)
        await asyncio.gather(*self.tasks)
        return self.reason()


def has_ended(pid_file):
    try:
        return psutil.Process(int(pid_file.read_text())).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


async def test_without_a_check_nothing_runs():
    checked = Checked()
    assert (await checked.once(), checked.tasks) == ("", [])


@needs_sh
async def test_it_takes_one_pass_to_be_ready_and_failures_in_a_row_to_end_that(tmp_path):
    flag = tmp_path / "well"
    checked = Checked(command=f"echo first; test -e {flag} || {{ echo no raid >&2; exit 3; }}", failures=2)
    assert "has not run yet" in checked.reason()
    for well, is_ready in [(False, False), (True, True), (False, True), (True, True), (False, True), (False, False), (True, True)]:
        flag.touch() if well else flag.unlink(missing_ok=True)
        assert await checked.once() == ("" if is_ready else "health_check.command does not pass: exit code 3: no raid")


@needs_sh
async def test_a_slow_command_fails_and_is_killed_with_its_children(tmp_path):
    pid_file = tmp_path / "pid"
    checked = Checked(command=f"sleep 600 & echo $! > {pid_file}; wait", timeout_ms=1000)
    assert "has not ended within 1000 ms" in await checked.once()
    wait_until("the end of the child", lambda: not pid_file.exists() or has_ended(pid_file))


@needs_sh
async def test_the_stop_of_the_node_kills_the_command(tmp_path):
    pid_file = tmp_path / "pid"
    checked = Checked(command=f"echo $$ > {pid_file}.new; mv {pid_file}.new {pid_file}; sleep 600")
    checked.check.run(0)
    await asyncio.to_thread(wait_until, "the start of the command", pid_file.exists)
    checked.tasks[0].cancel()
    await asyncio.wait(checked.tasks)
    wait_until("its end", lambda: has_ended(pid_file))


@needs_sh
async def test_odd_commands():
    assert "exit code 127" in await Checked(command="/no/such/check").once()
    assert await Checked(command="sleep 600 &").once() == ""
    noisy = await Checked(command=r"head -c 1000000 /dev/zero; printf '\377\033'; false").once()
    assert noisy.isprintable() and len(noisy) < 300


async def test_a_url_passes_only_with_2xx():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(int(self.path[1:4]))
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        reasons = [await Checked(url=f"{url}/{status}?key=s3cret").once() for status in (204, 302, 503)]
        server.shutdown()
        assert "has not ended" in await Checked(url=url + "/200", timeout_ms=100).once()
    assert reasons == ["", *(f"health_check.url does not pass: its URL has the HTTP status {status}" for status in (302, 503))]


@pytest.mark.parametrize(
    ("keys", "why"),
    [
        ({"url": "localhost:8000/health"}, "must begin with http"),
        ({"url": "file:///tmp/well"}, "must begin with http"),
        ({"url": "http://user:s3cret@localhost/"}, "cannot contain a user"),
        ({"url": "http://localhost/", "command": "true"}, "both set"),
    ],
)
def test_a_check_that_could_not_work_stops_the_start(keys, why):
    with pytest.raises(ConfigError, match=why):
        load({f"health_check.{name}": value for name, value in keys.items()}, {}, None)
