"""Installs Docker, Kubernetes, Helm and promtool into the virtual environment.

Debian's packages are only unpacked, so that no daemon starts on the machine.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

HOME = Path(sys.prefix) / "containers"
CONDA = HOME / "conda"
DEBIAN = HOME / "debian"
FROM_CONDA = ("etcd", "kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "coredns", "kubernetes-helm", "docker-compose")
"""From 1.35 on, the kubelet refuses cgroup v1."""
FROM_DEBIAN = (
    "containerd runc docker.io tini containernetworking-plugins iptables conntrack busybox-static debootstrap kcat "
    "rootlesskit slirp4netns uidmap prometheus"
)
INSTALLERS = ("micromamba", "apt-get", "dpkg-deb")


def run(command, text="", code=0, seconds=300, **options):
    """The output; for a command that must fail, with its errors."""
    done = subprocess.run(list(map(str, command)), input=text, capture_output=True, text=True, timeout=seconds, check=False, **options)
    assert done.returncode == code, f"{command}: {done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout + (done.stderr if code else "")


def install():
    done = HOME / "installed"
    wanted = repr((FROM_CONDA, FROM_DEBIAN))
    if done.exists() and done.read_text() == wanted:
        return
    print(f"Installing Docker, Kubernetes and promtool into {HOME}", flush=True)
    for folder in (CONDA, DEBIAN):
        shutil.rmtree(folder, ignore_errors=True)
    run(["micromamba", "create", "-qy", "-p", CONDA, "--override-channels", "-c", "conda-forge", *FROM_CONDA], seconds=1800)
    _unpack(FROM_DEBIAN.split())
    for family in ("iptables", "ip6tables"):
        for ending in ("", "-save", "-restore"):
            (DEBIAN / f"usr/sbin/{family}{ending}").symlink_to("xtables-legacy-multi")
    done.write_text(wanted)


def _unpack(packages):
    """With the libraries that the machine lacks."""
    with tempfile.TemporaryDirectory() as folder:
        for name in ("lists/partial", "archives/partial"):
            Path(folder, name).mkdir(parents=True)
        apt = ["apt-get", "-qq", "-o", f"Dir::State::lists={folder}/lists", "-o", f"Dir::Cache={folder}"]
        run([*apt, "update"])
        run([*apt, "install", "-y", "--download-only", "--reinstall", "--no-install-recommends", *packages], seconds=1800)
        for package in Path(folder, "archives").glob("*.deb"):
            run(["dpkg-deb", "--extract", package, DEBIAN])


def variables():
    """Those with which the programs find each other and their files."""
    folders = [Path(sys.executable).parent, CONDA / "bin", *(DEBIAN / name for name in ("usr/bin", "usr/sbin", "bin", "sbin"))]
    libraries = DEBIAN / "usr/lib" / sysconfig.get_config_var("MULTIARCH")
    return {
        "PATH": os.pathsep.join([*map(str, folders), os.environ["PATH"]]),
        "LD_LIBRARY_PATH": str(libraries),
        "XTABLES_LIBDIR": str(libraries / "xtables"),
        "DEBOOTSTRAP_DIR": str(DEBIAN / "usr/share/debootstrap"),
    }
