"""The image's health check: whether the node is ready. A container that only runs tools passes, because Kafka's images have no check."""

import os
import re
import sys
import urllib.request
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path


def is_for_a_node(variables: Iterable[str], processes: Path) -> bool:
    """Whether the container has the variables of a node, or runs one."""
    if any(re.fullmatch(r"CHRONIK_(?!IN_IMAGE$)\w+|KAFKA_\w*LISTENERS", name) for name in variables):
        return True
    for file in processes.glob("[0-9]*/cmdline"):
        with suppress(OSError):  # the process has ended
            if re.search(rb"chronik-server|kraft-server|-m\0chronik\0|kafka-server-start|/docker/run|/run\.sh", file.read_bytes()):
                return True
    return False


if __name__ == "__main__" and is_for_a_node(os.environ, Path("/proc")):
    url = f"http://127.0.0.1:{os.environ.get('CHRONIK_ADMIN_PORT', '8080')}/health/ready?exclude=disk_full"
    try:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=2)  # Docker can set http_proxy in every container
    except OSError as error:
        sys.exit(f"{url}: {error}")
