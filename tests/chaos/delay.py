"""`python -m tests.chaos.delay DEVICE MS`: returns each packet of a TUN device after a delay. Not every kernel has netem.

Prints a line when it works, and ends with its standard input.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


def main() -> None:
    device, delay_s = os.open("/dev/net/tun", os.O_RDWR), int(sys.argv[2]) / 1000
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", sys.argv[1].encode(), IFF_TUN | IFF_NO_PI))
    print("ready", flush=True)
    waiting: deque[tuple[float, bytes]] = deque()
    while True:
        readable, _, _ = select.select([0, device], [], [], max(0, waiting[0][0] - time.monotonic()) if waiting else None)
        if 0 in readable:
            return
        if readable:
            waiting.append((time.monotonic() + delay_s, os.read(device, 65_536)))
        while waiting and waiting[0][0] <= time.monotonic():
            os.write(device, waiting.popleft()[1])


if __name__ == "__main__":
    main()
