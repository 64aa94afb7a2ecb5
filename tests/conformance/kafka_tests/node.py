"""`node.py SOCKET FILE`: runs a node as a fork of the fork server at SOCKET, and passes SIGTERM on. The node ends with this process."""

import os
import signal
import sys

from tests.support.forks.process import Fork

if __name__ == "__main__":
    address, file = sys.argv[1:]
    fork = Fork(address, ["chronik-server", "start", "--config", file], os.getcwd(), dict(os.environ), [0, 1, 2])
    signal.signal(signal.SIGTERM, lambda *_: os.kill(fork.pid, signal.SIGTERM))
    sys.exit(fork.wait())
