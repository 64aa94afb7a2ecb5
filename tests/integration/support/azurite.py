"""Azurite, Microsoft's emulator of Azure Blob Storage, on loopback, as the fixture `azurite`. It sets Azure's variables."""

from __future__ import annotations

import base64
import hmac
import os
import shutil
import socket
import subprocess
import sys
from contextlib import closing
from email.utils import formatdate
from http.client import HTTPConnection

import pytest

from broker.config import RemoteConfig
from tests.support.processes import wait_until

ACCOUNT = "tests"
KEY = base64.b64encode(b"the key of this test").decode()
CONTAINER = "test"
FLAGS = ("--blobHost", "127.0.0.1", "--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck", "--silent")
NO_CALLS = 'require("net").Socket.prototype.connect = () => { console.error("Azurite has tried to call out"); process.exit(70); };'
"""Its telemetry is on by default. If the flag ever stops working, the server ends instead of connecting."""


@pytest.fixture(scope="module")
def azurite(tmp_path_factory):
    program = shutil.which("azurite-blob") or shutil.which(f"{sys.prefix}/azurite/node_modules/.bin/azurite-blob")
    if program is None or shutil.which("node") is None:
        pytest.skip("azurite is not installed; .ci/run has the command")
    home = tmp_path_factory.mktemp("azurite")
    (home / "no_calls.js").write_text(NO_CALLS)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    env = {"HOME": str(home), "PATH": os.environ["PATH"], "AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}
    command = ["node", "--require", home / "no_calls.js", program, *FLAGS, "--blobPort", str(port)]
    with pytest.MonkeyPatch.context() as patch, subprocess.Popen(command, env=env, cwd=home) as server:
        try:
            for name in [name for name in os.environ if name.startswith("AZURE_")]:
                patch.delenv(name)
            patch.setenv("AZURE_STORAGE_ACCOUNT_NAME", ACCOUNT)
            patch.setenv("AZURE_STORAGE_ACCOUNT_KEY", KEY)
            patch.setenv("AZURE_STORAGE_ENDPOINT", f"http://127.0.0.1:{port}/{ACCOUNT}")
            wait_until("Azurite", lambda: server.poll() is not None or create_container(port))
            assert server.poll() is None
            yield RemoteConfig(url=f"az://{CONTAINER}")
            assert server.poll() is None
        finally:
            server.kill()


def create_container(port):
    """Return False while the port is closed. obstore has no such request, so it is signed here, by Azure's scheme SharedKey."""
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
    path = f"/{ACCOUNT}/{CONTAINER}"
    lines = ["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items()), f"/{ACCOUNT}{path}", "restype:container"]
    signature = base64.b64encode(hmac.digest(base64.b64decode(KEY), "\n".join(lines).encode(), "sha256")).decode()
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        try:
            connection.request("PUT", f"{path}?restype=container", headers=headers | {"Authorization": f"SharedKey {ACCOUNT}:{signature}"})
        except ConnectionRefusedError:
            return False
        response = connection.getresponse()
        assert response.status == 201, response.read()
    return True
