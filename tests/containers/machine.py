"""A machine for tests, with a Docker engine: namespaces and cgroups of its own, which end with its command. No setting of the real one changes.

A sealed machine has a network of its own, without a route out. The other kind shares the real network, to build images, and its engine has no bridge.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.containers import programs
from tests.containers.programs import run
from tests.support.processes import wait_until

STATE = "CHRONIK_TEST_MACHINE"
"""The variable with the machine's directory. Only its processes have it."""
ADDRESS = "10.88.0.1"
BRIDGE = "pods"
CGROUPS = Path("/sys/fs/cgroup")
CONTROLLERS = {"cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids", "name=systemd"}
KUBELET_EXPECTS = {"kernel/panic": 10, "kernel/panic_on_oops": 1, "vm/overcommit_memory": 1, "vm/panic_on_oom": 0}
"""It would change these settings of the kernel, so it reads them from ordinary files."""
CONTAINERD = f"""
version = 2
root = "{programs.HOME}/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:test"
restrict_oom_score_adj = true
cni.bin_dir = "{programs.DEBIAN}/usr/lib/cni"
"""


def why_unusable():
    """Why there can be no such machine here, "" if there can."""
    if sys.platform != "linux" or os.geteuid():
        return "needs root on Linux"
    if not (CGROUPS / "memory").is_dir():
        return "needs cgroup v1, and has v2. Use a virtual machine that is booted with systemd.unified_cgroup_hierarchy=0"
    missing = [name for name in (*programs.INSTALLERS, "ip", "unshare", "openssl") if not shutil.which(name)]
    return f"needs {', '.join(missing)}" if missing else ""


def state():
    return Path(os.environ[STATE])


def execute(command, is_sealed):
    """Run a command on a new machine. Returns its exit code. The logs of the daemons stay if it fails."""
    folder = Path(tempfile.mkdtemp(prefix="machine-"))
    folder.chmod(0o755)
    hierarchies = _hierarchies()
    variables = os.environ | programs.variables() | {STATE: str(folder), "KUBECONFIG": str(folder / "kubeconfig")}
    spaces = ["--mount", "--uts", "--ipc", "--cgroup", "--pid", *(["--net"] if is_sealed else [])]
    inside = ["tini", "--", sys.executable, "-m", __name__, "sealed" if is_sealed else "open", ";".join(hierarchies), *command]
    with _cgroups(hierarchies, folder.name) as join:
        process = subprocess.Popen(["unshare", *spaces, "--kill-child", "--mount-proc", *inside], env=variables, preexec_fn=join)
        try:
            code = process.wait()
        finally:
            process.kill()
            process.wait()
    if code:
        (folder / "logs").rename(kept := folder.with_name(f"{folder.name}-logs"))
        print(f"The logs of the daemons and containers are in {kept}")
    shutil.rmtree(folder)
    return code


def _hierarchies():
    """The cgroup of this process, by the options with which its hierarchy is mounted."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {options: _mount_point(options) / path.lstrip("/") for _, options, path in lines if options.split(",")[0] in CONTROLLERS}


def _mount_point(options):
    return CGROUPS / options.removeprefix("name=")


@contextmanager
def _cgroups(hierarchies, name):
    """New cgroups below those of this process, whose limits still apply. Gives the function that moves its caller into them."""
    groups = [parent / name for parent in hierarchies.values()]
    for group in groups:
        group.mkdir()
        for file in ("cpuset.cpus", "cpuset.mems"):
            if (group / file).exists():
                (group / file).write_text((group.parent / file).read_text())

    def join():
        for group in groups:
            (group / "cgroup.procs").write_text(str(os.getpid()))

    def remove():
        for group in groups:
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)
        return True

    try:
        yield join
    finally:
        wait_until("the end of the machine's processes", remove)


# -- inside ---------------------------------------------------------------------------------------------------------------


def start(stack, program, *arguments, log=""):
    """Run a daemon until `stack` ends."""
    with (state() / "logs" / (log or program)).open("a") as file:
        process = subprocess.Popen([program, *map(str, arguments)], stdin=subprocess.DEVNULL, stdout=file, stderr=file, cwd=state())
    stack.callback(_stop, process)
    return process


def _stop(process):
    process.terminate()
    try:
        process.wait(20)
    except subprocess.TimeoutExpired:
        process.kill()


def _mount(*arguments):
    run(["mount", *arguments])


def _replace_directories():
    """What the daemons write to the usual places lands in the machine's directory."""
    resolver = Path("/etc/resolv.conf").read_text()  # it may be a link into /run
    for place, name in (("/run", "run"), ("/var/lib", "lib"), ("/var/log", "logs")):
        (state() / name).mkdir()
        _mount("--bind", state() / name, place)
    for name in ("etc", "etc.work"):
        (state() / name).mkdir()
    _mount("-t", "overlay", "-o", f"lowerdir=/etc,upperdir={state()}/etc,workdir={state()}/etc.work", "overlay", "/etc")
    Path("/etc/resolv.conf").unlink()
    Path("/etc/resolv.conf").write_text(resolver)


def _protect_the_kernel(hierarchies, is_sealed):
    """Only the settings of the machine's own network can change, and only its own cgroups."""
    _mount("--bind", "/proc/sys", "/proc/sys")
    if is_sealed:
        _mount("--bind", "/proc/sys/net", "/proc/sys/net")
    _mount("-o", "remount,bind,ro", "/proc/sys")
    for setting, value in KUBELET_EXPECTS.items():
        file = Path("/run", setting.replace("/", "."))
        file.write_text(f"{value}\n")
        _mount("--bind", "-o", "ro", file, f"/proc/sys/{setting}")
    if is_sealed:
        _mount("-t", "sysfs", "-o", "ro", "sysfs", "/sys")
    _mount("-t", "tmpfs", "tmpfs", CGROUPS)
    for options in hierarchies:
        _mount_point(options).mkdir()
        _mount("-t", "cgroup", "-o", options, "cgroup", _mount_point(options))
    _mount("--make-rshared", "/")


def _make_network():
    run(["hostname", "machine"])
    Path("/etc/hosts").write_text(f"127.0.0.1 localhost\n{ADDRESS} machine\n")
    Path("/etc/resolv.conf").write_text(f"nameserver {ADDRESS}\n")
    for command in ("link set lo up", f"link add {BRIDGE} type bridge", f"address add {ADDRESS}/24 dev {BRIDGE}", f"link set {BRIDGE} up"):
        run(["ip", *command.split()])
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


def _start_engine(stack, is_sealed):
    """Its images outlast the machine, so that the next build is quick."""
    (state() / "containerd.toml").write_text(CONTAINERD)
    start(stack, "containerd", "--config", "containerd.toml")
    wait_until("containerd", lambda: run(["ctr", "version"]))
    without_network = [] if is_sealed else ["--bridge=none", "--iptables=false", "--ip-forward=false", "--ip-masq=false"]
    places = ["--containerd", "/run/containerd/containerd.sock", "--data-root", programs.HOME / "docker"]
    start(stack, "dockerd", *places, "--oom-score-adjust", 0, *without_network)
    wait_until("the engine", lambda: run(["docker", "info"]), 120)
    remove_containers()


def remove_containers():
    for name in run(["docker", "ps", "--all", "--quiet"]).split():
        run(["docker", "rm", "--force", name])
    for kind in ("volume", "network"):
        run(["docker", kind, "prune", "--force"])


def _serve(kind, hierarchies, *command):
    is_sealed = kind == "sealed"
    for name in [name for name in os.environ if name.startswith(("DOCKER_", "HELM_"))]:  # they would name an engine or a cluster outside
        del os.environ[name]
    os.environ["HOME"] = str(state())
    _replace_directories()
    _protect_the_kernel(hierarchies.split(";"), is_sealed)
    if is_sealed:
        _make_network()
    with ExitStack() as stack:
        _start_engine(stack, is_sealed)
        return subprocess.call(command)


if __name__ == "__main__":
    sys.exit(_serve(*sys.argv[1:]))
