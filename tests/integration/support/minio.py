"""A MinIO server on loopback, as the fixture `minio`."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import time

import pytest

from broker.config import RemoteConfig
from broker.remote.bucket import BucketError, open_bucket
from tests.support.needs import lacking


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    program = shutil.which("minio") or shutil.which(f"{sys.prefix}/minio/bin/minio") or lacking("minio is not installed")
    home = tmp_path_factory.mktemp("minio")
    (home / "data/test").mkdir(parents=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    config = RemoteConfig(url="s3://test", endpoint=f"http://{address}", region="us-east-1", access_key="testkey", secret_key="testsecret")
    env = {"HOME": str(home), "PATH": os.environ["PATH"], "MINIO_ROOT_USER": config.access_key, "MINIO_ROOT_PASSWORD": config.secret_key}
    env |= dict.fromkeys(("MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"), "off") | {"AWS_EC2_METADATA_DISABLED": "true"}
    command = [program, "server", home / "data", "--address", address, "--certs-dir", home / "certs", "--quiet"]
    with pytest.MonkeyPatch.context() as patch, subprocess.Popen(command, env=env) as server:
        try:
            patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
            deadline = time.monotonic() + 40
            while reason := failure(open_bucket(config).list):
                assert server.poll() is None and time.monotonic() < deadline, reason
                time.sleep(0.1)
            yield config
        finally:
            server.kill()


def failure(call, *arguments):
    try:
        call(*arguments)
    except BucketError as error:
        return str(error)
    return ""
