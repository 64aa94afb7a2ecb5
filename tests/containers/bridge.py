"""The network of a Docker engine: containers in one subnet, behind a bridge whose address is their gateway."""

import json
import re

from tests.containers.engine import DOCKERFILE, ROOT, Container, run
from tests.processes import wait_until

HEALTH, ENTRY, DEFAULT_COMMAND = (
    json.loads(found.replace("/opt/chronik-image", str(ROOT / "deploy/image"))) for found in re.findall(r"(?:CMD|ENTRYPOINT) (\[.*\])", DOCKERFILE)
)
GATEWAY = "10.84.0.1"
FIRST_MEMBER = 10


def address(member):
    return f"10.84.0.{member}"


def ip(command):
    run(["ip", *command.split()])


class Bridge:
    """A rootless engine has it in a namespace of its own, so that the host has no route to the containers."""

    def __init__(self, folder, stack, is_rootless=False):
        self.network = "engine" if is_rootless else ""
        self.containers = {}
        self._folder = folder
        self._stack = stack
        self._flag = f"-n {self.network}" if is_rootless else ""
        if is_rootless:
            ip(f"netns add {self.network}")
        ip(f"{self._flag} link add bridge0 type bridge")
        ip(f"{self._flag} address add {GATEWAY}/24 dev bridge0")
        ip(f"{self._flag} link set bridge0 up")

    def create(self, names=(), environment=()):
        """`names`: the services of its compose file, in the order of their creation."""
        member = FIRST_MEMBER + len(self.containers)
        inside = f"-n member-{member}"
        ip(f"netns add member-{member}")
        ip(f"{self._flag} link add port{member} type veth peer name eth0 netns member-{member}")
        ip(f"{self._flag} link set port{member} master bridge0 up")
        ip(f"{inside} address add {address(member)}/24 dev eth0")
        ip(f"{inside} link set eth0 up")
        ip(f"{inside} link set lo up")
        ip(f"{inside} route add default via {GATEWAY}")
        members = {name: number for number, name in enumerate(names, FIRST_MEMBER)}
        container = Container(self._folder / f"container-{member}", member, members, environment, address)
        container.address = address(member)
        self.containers[container.name] = container
        return container

    def start(self, container, command=DEFAULT_COMMAND, ports=()):
        """`ports`: (address, port) of the host, and the container's port."""
        as_user = ["unshare", "--user", "--map-root-user"] if self.network else []
        container.start([*as_user, *ENTRY, *command])
        self._stack.callback(container.stop)
        for host, host_port, port in ports:
            container.publish(host_port, port, host, self.network)

    def follow(self, advice):
        """Run the `docker exec` command that ends `advice`."""
        name, command = re.search(r"docker exec -it (\w+) (kraft-ctl .*)", advice).groups()
        return self.containers[name].run(*command.split())


def wait_until_healthy(container):
    wait_until("the health check", lambda: container.run(*HEALTH) == "", 120)
