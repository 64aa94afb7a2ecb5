"""Small real disks for tests: ext4 in files, which can lose power or be full. Needs root and loop devices.

A disk has two file systems, one in a file of the other. Nodes use the inner one. The page cache of the outer one is the volatile cache of the disk:
it has all that the inner one has written, and an fsync makes it durable. `cut` stops the outer one without writing its cache back, so that everything
that was not fsynced is lost: data written with O_DIRECT, names, and sizes, too.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
from pathlib import Path
from random import Random

from tests.support.processes import wait_until

FS_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
MIB = 1 << 20
OVERHEAD_MIB = 80
"""What the outer file system needs for itself."""
STRIPE_BYTES = 64 << 10


def why_unusable() -> str:
    """Why this machine cannot make such disks, "" if it can."""
    if os.geteuid():
        return "needs root, to mount file systems"
    missing = [program for program in ("mount", "umount", "mkfs.ext4") if shutil.which(program) is None]
    if missing:
        return f"needs {', '.join(missing)}"
    return "" if Path("/dev/loop-control").exists() else "needs loop devices (/dev/loop-control)"


class Disk:
    """Use it as a context manager: it unmounts and removes everything at the end."""

    def __init__(self, folder: Path, mount_point: Path, size_mib: int) -> None:
        """`folder`: for the files of the disk. `mount_point`: where the node finds its directory."""
        self.mount_point = mount_point
        self._size_mib = size_mib
        self._folder = folder
        self._device = folder / "device"
        self._outer = folder / "cache"
        self._image = self._outer / "image"

    def __enter__(self) -> Disk:
        try:
            self._make()
        except BaseException:
            self.remove()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.remove()

    def _make(self) -> None:
        self._outer.mkdir(parents=True)
        self.mount_point.mkdir(parents=True, exist_ok=True)
        with open(self._device, "wb") as file:
            file.truncate((self._size_mib + OVERHEAD_MIB) * MIB)
        run("mkfs.ext4", "-q", "-F", self._device)
        run("mount", "-o", "loop", self._device, self._outer)
        with open(self._image, "wb") as file:  # with its blocks: what is written to it later needs no new ones
            for _ in range(self._size_mib):
                file.write(bytes(MIB))
            file.flush()
            os.fsync(file.fileno())
        run("mkfs.ext4", "-q", "-F", "-m", "0", self._image)  # no blocks that only root can use
        run("mount", "-o", "loop", self._image, self.mount_point)

    def cut(self, random: Random) -> None:
        """A power failure. What was not fsynced is lost, except for a random part that the disk happened to write."""
        written = random.choice((0.0, 0.1, 0.5, 0.9))
        descriptor = os.open(self._image, os.O_RDONLY)
        try:
            for position in range(0, self._size_mib * MIB, STRIPE_BYTES):
                if random.random() < written:
                    os.posix_fadvise(descriptor, position, STRIPE_BYTES, os.POSIX_FADV_DONTNEED)  # starts to write it
        finally:
            os.close(descriptor)
        descriptor = os.open(self._outer, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(descriptor)

    def restore(self) -> None:
        """Power is back. No process may use the disk."""
        self._unmount()
        run("mount", "-o", "loop", self._device, self._outer)
        run("mount", "-o", "loop", self._image, self.mount_point)

    def _unmount(self) -> None:
        for path in (self.mount_point, self._outer):
            wait_until(f"{path} to be unmounted", lambda path=path: not os.path.ismount(path) or run("umount", path), 30)  # type: ignore[misc]

    def remove(self) -> None:
        with contextlib.suppress(AssertionError):
            self._unmount()
        shutil.rmtree(self._folder, ignore_errors=True)


def run(*command: str | Path) -> bool:
    """Run a program. Raises OSError with its output if it fails."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
    return True
