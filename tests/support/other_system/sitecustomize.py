"""With this folder and the project in PYTHONPATH, every Python process loses /proc, /sys and the names that only Linux has, and gets F_FULLFSYNC.

Unix sockets lose SOCK_SEQPACKET and get the small buffers of macOS. Chronik takes the system for another one, unless STILL_LINUX is set.

The kernel stays Linux, so this is no proof for macOS. psutil keeps /proc, because it has other sources on other systems.
The range of outgoing ports stays readable. Without it Chronik assumes the range of macOS, and picks ports that this kernel gives to clients.
"""

import errno
import fcntl
import mmap
import os
import re
import select
import signal
import socket
import sys
import time

import psutil  # noqa: F401 - its part for Linux needs the names

OUTGOING_PORTS = "/proc/sys/net/ipv4/ip_local_port_range"
LINUX_ONLY = {
    os: r"fdatasync|pidfd_.*|P_PIDFD|(eventfd|timerfd|memfd).*|EFD_.*|sched_[gs]et(affinity|scheduler|param)|SCHED_(BATCH|IDLE)|posix_fa.*"
    r"|POSIX_FADV_.*|RWF_.*|O_(DIRECT|NOATIME|PATH|TMPFILE)|pipe2|splice|copy_file_range|getrandom|[gs]etres[ug]id",
    time: r"CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
    errno: r"EUCLEAN|EREMOTEIO|ENOMEDIUM|EBADFD",
    signal: r"pidfd_.*|SIGRT.*|SIGPWR|sigtimedwait|sigwaitinfo",
    socket: r"TCP_(USER_TIMEOUT|KEEPIDLE|QUICKACK|CORK|INFO|DEFER_ACCEPT)|SO_(PEERCRED|PASSCRED|DOMAIN)|MSG_MORE|SOCK_(CLOEXEC|NONBLOCK)|AF_NETLINK",
    select: r"epoll|POLLRDHUP",
    mmap: r"MADV_(NO)?HUGEPAGE|MAP_POPULATE",
    fcntl: r"F_[GS]ETPIPE_SZ",
}
for module, pattern in LINUX_ONLY.items():
    for name in filter(re.compile(pattern).fullmatch, dir(module)):
        delattr(module, name)
        if name in getattr(module, "__all__", ()):
            module.__all__.remove(name)
os.process_cpu_count = os.cpu_count  # as Python defines it without sched_getaffinity
os.confstr_names.pop("CS_GNU_LIBC_VERSION", None)


def hide(path):
    if str(path) == OUTGOING_PORTS:
        return
    if str(path).startswith(("/proc/", "/sys/")) and not sys._getframe(2).f_globals["__name__"].startswith("psutil"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        hide(arguments[0])
    elif event in ("socket.bind", "socket.connect"):
        hide(arguments[1])
    elif event == "ctypes.dlsym" and arguments[1] in ("prctl", "mallopt", "mallinfo2", "malloc_trim", "adjtimex"):
        raise AttributeError(arguments[1])


def control(fd, command, *arguments, real=fcntl.fcntl):
    return os.fsync(fd) if command == fcntl.F_FULLFSYNC else real(fd, command, *arguments)


def is_directory(path, real=os.path.isdir):
    return not str(path).startswith(("/proc/", "/sys/")) and real(path)


def socket_pair(family=socket.AF_UNIX, kind=socket.SOCK_STREAM, protocol=0, real=socket.socketpair):
    if kind == socket.SOCK_SEQPACKET:
        raise OSError(errno.EPROTONOSUPPORT, os.strerror(errno.EPROTONOSUPPORT))
    pair = real(family, kind, protocol)
    for end in pair:
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
    return pair


sys.addaudithook(audit)
socket.socketpair = socket_pair
fcntl.F_FULLFSYNC, fcntl.fcntl, os.path.isdir = 51, control, is_directory

from chronik import _processes  # noqa: E402 - must see the changes
from wal import system  # noqa: E402

system.LINUX = _processes.LINUX = "STILL_LINUX" in os.environ  # libraries still need the real `sys.platform`
