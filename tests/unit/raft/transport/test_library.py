"""What the transport assumes of gRPC and of Python's imports. `make test-versions` checks it for the newest versions."""

import asyncio
import subprocess
import sys
import threading

from raft.transport.protobuf import load
from tests.support.conditions import until


def test_grpc_knows_all_our_switches():
    script = "import raft.transport.network, grpc; raft.transport.drop_removed_switch(); grpc.server(None)"
    assert subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stderr == ""


async def test_a_module_is_not_returned_while_another_thread_imports_it(tmp_path, monkeypatch):
    (tmp_path / "slow_to_import.py").write_text("import threading\nthreading.go_on.wait(60)\n")
    monkeypatch.setattr(threading, "go_on", threading.Event(), raising=False)
    monkeypatch.syspath_prepend(tmp_path)
    first = asyncio.ensure_future(load("slow_to_import"))
    await until(lambda: "slow_to_import" in sys.modules)
    second = asyncio.ensure_future(load("slow_to_import"))
    await asyncio.sleep(0)
    early = second.done()
    threading.go_on.set()
    assert await first is await second is sys.modules.pop("slow_to_import") and not early
