"""Builds the images of the tests with deploy/Dockerfile. It runs on a machine that reaches Debian's and Python's packages."""

import json
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

import chronik
from tests.containers import machine, programs
from tests.containers.programs import run

ROOT = Path(__file__).resolve().parents[2]
PYTHON = "3.14"
BASE = f"python:{PYTHON}-slim"
STAND_IN = f"stand-in-for-{BASE}"
CURRENT = f"chronik:{chronik.__version__}"
RELEASE_0_4 = "635cd293"
PREVIOUS = "chronik:0.4.0"
PAUSE = "pause:test"
BUILD_S = 3600


def exists(image):
    return bool(run(["docker", "images", "--quiet", image]))


def choose_base():
    if not exists(STAND_IN) and subprocess.run(["docker", "pull", BASE], check=False).returncode == 0:
        return BASE
    print(f"{BASE} could not be pulled. The images are built on a STAND-IN: Debian 12 with conda-forge's Python {PYTHON}.", flush=True)
    if not exists(STAND_IN):
        _make_stand_in(machine.state() / "base")
    return STAND_IN


def _make_stand_in(root):
    """Like the real base, it has no compiler and no bytecode. It gets this machine's way to Python's packages."""
    packages = "ca-certificates,netbase,tzdata"
    run(["debootstrap", "--variant=minbase", f"--include={packages}", "bookworm", root], seconds=BUILD_S)
    place = ["--prefix", root / "opt/python", "--relocate-prefix", "/opt/python", "--always-copy"]
    run(["micromamba", "create", "--quiet", "--yes", *place, "--override-channels", "--channel", "conda-forge", f"python={PYTHON}"], seconds=BUILD_S)
    for name in ("python", "python3"):
        (root / "usr/local/bin" / name).symlink_to("/opt/python/bin/python")
    for folder in [*root.glob("opt/python/lib/**/__pycache__"), root / "var/cache/apt", root / "var/lib/apt/lists"]:
        shutil.rmtree(folder)
    shutil.copy(ssl.get_default_verify_paths().cafile, root / "etc/pip.crt")
    index = subprocess.run([sys.executable, "-m", "pip", "config", "get", "global.index-url"], capture_output=True, text=True, check=False).stdout
    (root / "etc/pip.conf").write_text("[global]\ncert = /etc/pip.crt\ntimeout = 180\n" + (f"index-url = {index}" if index else ""))
    _import(root, ".", STAND_IN, "ENV LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")


def _import(folder, member, image, change):
    archive = machine.state() / "image.tar"
    run(["tar", "-C", folder, "-cf", archive, member])
    run(["docker", "import", "--change", change, archive, image])


def build(image, context, *arguments):
    print(f"Building {image}", flush=True)
    flags = [f"--build-arg={argument}" for argument in arguments]
    run(
        ["env", "DOCKER_BUILDKIT=1", "docker", "build", "--network=host", "-f", "deploy/Dockerfile", *flags, "-t", image, "."],
        seconds=BUILD_S,
        cwd=context,
    )


def check_out(revision, folder, *paths):
    folder.mkdir()
    archive = subprocess.check_output(["git", "archive", revision, *paths], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder


def main():
    base = f"BASE={choose_base()}"
    if not exists(PAUSE):
        _import(programs.DEBIAN / "bin", "busybox", PAUSE, f"ENTRYPOINT {json.dumps(['/busybox', 'sleep', 'inf'])}")
    if not exists(PREVIOUS):
        build(PREVIOUS, check_out(RELEASE_0_4, machine.state() / "previous"), base, "CHRONIK_COMPILED=0")
    build(CURRENT, ROOT, base)
    run(["docker", "tag", CURRENT, "chronik:latest"])
    run(["docker", "image", "prune", "--force"])
    run(["docker", "builder", "prune", "--force", "--keep-storage", "3GB"])


if __name__ == "__main__":
    main()
