"""What a node in the image finds out about its container, and which host its clients get."""

import struct
from ipaddress import IPv4Address, IPv4Interface

import pytest

from broker.io import container
from broker.io.container import VARIABLE, Container, find_container
from broker.io.machine import MIB, lack_of_memory
from cli import hosts

OWN, GATEWAY = IPv4Interface("172.17.0.2/16"), IPv4Address("172.17.0.1")
ROUTES = f"Iface Destination Gateway Flags\neth0 000011AC 00000000 1\neth0 00000000 {struct.unpack('=I', GATEWAY.packed)[0]:08X} 3"


@pytest.fixture
def find(tmp_path, monkeypatch):
    def run(files=(), drivers=("veth",), kernel="6.1.0-18-amd64", name="0123456789ab", **env):
        for path, text in {"proc/net/route": ROUTES, "proc/self/uid_map": "0 0 4294967295", **dict(files)}.items():
            (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / path).write_text(text)
        monkeypatch.setattr(container, "_interfaces", lambda: dict.fromkeys(drivers, OWN))
        monkeypatch.setattr(container, "_driver", str)
        monkeypatch.setattr(container.platform, "release", lambda: kernel)
        monkeypatch.setattr(container.socket, "gethostname", lambda: name)
        return find_container({VARIABLE: "1", **env}, tmp_path)

    return run


@pytest.mark.parametrize(
    ("situation", "host"),
    [
        ({}, "172.17.0.2"),
        ({"files": {"proc/self/uid_map": "0 100000 65536"}}, "172.17.0.2"),
        ({"files": {"proc/self/uid_map": "0 1000 1\n1 100000 65536"}}, "localhost"),
        ({"kernel": "6.10.14-linuxkit"}, "localhost"),
        ({"kernel": "5.15.167.4-microsoft-standard-WSL2"}, "localhost"),
        ({"files": {"sys/class/dmi/id/product_name": "Apple Virtualization Generic Platform\n"}}, "localhost"),
        ({"kernel": "6.10.14-linuxkit", "KUBERNETES_SERVICE_HOST": "10.96.0.1"}, ""),
        ({"drivers": ("veth", "bridge")}, ""),
        ({"drivers": ("macvlan",)}, ""),
        ({"drivers": ("",)}, ""),
        ({"drivers": ()}, ""),
        ({"files": {"proc/net/route": ""}}, ""),
    ],
)
def test_the_host_gets_localhost_only_if_it_has_no_route_to_the_container(find, situation, host):
    found = find(**situation)
    assert found.host_for_the_host == host
    assert found.host_for("172.17.0.1", "172.17.0.2") == (host or "172.17.0.2")


@pytest.mark.parametrize(
    ("peer", "local", "host"),
    [
        ("172.17.0.3", "172.17.0.2", "172.17.0.2"),
        ("172.17.0.2", "172.17.0.2", "localhost"),
        ("192.168.65.1", "172.17.0.2", "localhost"),
        ("::ffff:172.17.0.1", "::ffff:172.17.0.2", "localhost"),
        ("172.18.0.3", "172.18.0.2", "172.18.0.2"),  # a network that was connected later
        ("fd00::3", "fd00::2", "fd00::2"),
        ("127.0.0.1", "127.0.0.1", "127.0.0.1"),
    ],
)
def test_other_containers_keep_the_address_that_they_used(peer, local, host):
    assert Container("", OWN, GATEWAY, is_hidden=True).host_for(peer, local) == host


def test_the_command_that_enters_the_container(find, tmp_path):
    assert find_container({"KUBERNETES_SERVICE_HOST": "10.96.0.1"}, tmp_path) is None
    assert find().enter == "docker exec -it 0123456789ab"
    assert find(name="broker").enter == "docker exec -it CONTAINER"
    assert find(name="chronik-0", KUBERNETES_SERVICE_HOST="10.96.0.1", POD_NAMESPACE="shop").enter == "kubectl -n shop exec -it chronik-0 --"
    assert find({"run/.containerenv": ""}).enter == "podman exec -it 0123456789ab"


@pytest.mark.parametrize(
    ("found", "flag", "bound", "admin"),
    [
        (None, None, "127.0.0.1", "127.0.0.1"),
        (None, "0.0.0.0", "0.0.0.0", "127.0.0.1"),
        (Container(""), None, "127.0.0.1", "127.0.0.1"),
        (Container(""), "0.0.0.0", "0.0.0.0", "127.0.0.1"),
        (Container("", OWN, GATEWAY), None, "0.0.0.0", "0.0.0.0"),
        (Container("", OWN, GATEWAY), "127.0.0.1", "127.0.0.1", "127.0.0.1"),
    ],
)
def test_dev_opens_its_ports_unasked_only_in_a_network_of_its_own(monkeypatch, found, flag, bound, admin):
    monkeypatch.setattr(hosts, "this_container", lambda: found)
    keys = hosts.hosts_of_dev(flag, None).node_keys()
    assert (keys["kafka_host"], keys["admin_host"]) == (bound, admin)


def test_each_node_needs_512_mb():
    assert lack_of_memory(512 * MIB) == lack_of_memory(512_000_000) == ""
    assert "only 256 MiB" in lack_of_memory(256 * MIB)
    assert lack_of_memory(1024 * MIB, 3).endswith("at least 1536 MB")
