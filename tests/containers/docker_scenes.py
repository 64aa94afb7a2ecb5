"""The first minutes with Docker: what the host, other containers and another machine get from real nodes. This process is the host."""

import json
import re

import httpx

from tests.chaos import namespaces
from tests.containers.bridge import ENTRY, Bridge, wait_until_healthy
from tests.containers.clients import advertised, exchange
from tests.containers.engine import PATH, ROOT, Container, run
from tests.containers.pods import HOST
from tests.processes import wait_until

OTHER_MACHINE = 1
RELEASE_0_3 = "a70bd6ae"
LOCALHOST = ["-b", "localhost:9092", "-X", "broker.address.family=v4"]
PUBLISHED = [("", 9092, 9092), ("", 8080, 8080)]


def on_host(*command, code=0):
    return run(command, environment={"PATH": PATH, "PYTHONPATH": str(ROOT)}, code=code)


def findings(runner, *flags, code=0):
    """The levels of the doctor's findings, by check. The test's disk, clock and interpreter are no part of a scene."""
    found = json.loads(runner("kraft-ctl", "doctor", "--format", "json", *flags, code=code))["findings"]
    return {one["check"]: one for one in reversed(found) if one["check"] not in ("disk", "disk speed", "clock", "program", "limits")}


def check_doctor(runner, *flags, warnings=()):
    found = findings(runner, *flags)
    assert {check for check, one in found.items() if one["level"] != "ok"} == set(warnings), found
    return found


def check_console(bridge):
    """The login page names one command, whose link lets the browser in, once."""
    with httpx.Client(base_url="http://localhost:8080/console/api", headers={"Chronik-Console": "1"}, trust_env=False, timeout=60) as browser:
        refusal = browser.get("session")
        assert (refusal.status_code, refusal.json()["login"]["secured"]) == (401, False)
        ticket = re.match(r"http://127.0.0.1:8080/console/#/login\?ticket=(\S+)", bridge.follow(refusal.json()["login"]["command"]))[1]
        assert browser.post("login", json={"ticket": ticket}).is_success
        assert "orders" in browser.get("topics").text
        assert browser.post("login", json={"ticket": ticket}).status_code == 401


def check_strangers(folder):
    """Another machine reaches the published admin port, and gets nothing there that needs a right."""
    stranger = Container(folder / "stranger", OTHER_MACHINE, {})
    admin = f"{HOST}:8080"
    for command in ("console", "snapshot"):
        assert "this node has none" in stranger.run("kraft-ctl", command, "--admin", admin, code=5)
    assert "needs a login" in stranger.run("curl", "-s", "-H", "Host: localhost:8080", f"http://{admin}/console/api/topics")
    return stranger


def start_compose(folder, stack, text):
    services = json.loads(run(["docker-compose", "-f", "-", "config", "--format", "json"], text))["services"]
    bridge = Bridge(folder, stack)
    nodes = [bridge.create(services, service["environment"]) for service in services.values()]
    for node, service in zip(nodes, services.values(), strict=True):
        bridge.start(node, ports=[(port.get("host_ip", ""), int(port["published"]), port["target"]) for port in service["ports"]])
    for node in nodes:
        wait_until_healthy(node)
    nodes[0].run("kraft-ctl", "topic", "create", "orders", "--partitions", "3")
    application = bridge.create(services)
    assert advertised(LOCALHOST) == ["localhost:9092", "localhost:9102", "localhost:9112"]
    exchange(application, ["-b", "node3:19092"], LOCALHOST)
    wait_until("a healthy cluster", lambda: on_host("kraft-ctl", "health").startswith("healthy"), 120)
    return bridge, nodes, application


def compose(folder, stack):
    bridge, nodes, application = start_compose(folder, stack, (ROOT / "docker-compose.yml").read_text())
    found = check_doctor(on_host, warnings=["machine"])
    assert "3 of 3" in found["advertised"]["text"]
    assert "\n0 problems" in bridge.follow(found["machine"]["remedy"])
    assert "3 of 3" in check_doctor(nodes[1].run)["advertised"]["text"]
    assert "3 of 3" in check_doctor(application.run, "--admin", "node1:8080", warnings=["machine"])["advertised"]["text"]

    check_console(bridge)
    assert f"docker exec -it {nodes[0].name} kraft-ctl console" in nodes[0].log()
    assert (nodes[0].root / "var/lib/chronik/data/admin.header").read_text().split()[-1] not in nodes[0].log()
    bridge.follow(on_host("kraft-ctl", "rebalance", code=5).replace("...", "rebalance"))
    stranger = check_strangers(folder)
    assert "CHRONIK_ADVERTISED_HOST" in findings(stranger.run, "--admin", f"{HOST}:8080", code=1)["advertised"]["remedy"]

    assert nodes[2].stop() == 0
    wait_until("the report of node 3", lambda: "node 3" in findings(nodes[0].run, code=1)["ports"]["text"])


def compose_of_0_3(folder, stack):
    start_compose(folder, stack, run(["git", "-C", ROOT, "show", f"{RELEASE_0_3}:docker-compose.yml"]))
    check_doctor(on_host, warnings=["machine"])


def start_single(bridge, ports=PUBLISHED, memory=None):
    node = bridge.create(["broker"])
    if memory is not None:
        node.write("/sys/fs/cgroup/memory.max", str(memory))
    bridge.start(node, ports=ports)
    wait_until_healthy(node)
    node.run("kraft-ctl", "topic", "create", "orders", "--partitions", "3")
    return node


def docker_run(folder, stack):
    """An engine with root on Linux: the host reaches the container's address, so any published port does, as in 0.3.0. Memory is short."""
    bridge = Bridge(folder, stack)
    node = start_single(bridge, [("", 29092, 9092), ("", 8080, 8080)], memory=256 << 20)
    outside = ["-b", "127.0.0.1:29092"]
    assert advertised(outside) == [f"{node.address}:9092"]
    exchange(bridge.create(["broker"]), ["-b", "broker:9092"], outside)
    assert re.search(r"WARN.*only 256 MiB.*at least 512 MB", node.log())
    for runner in (on_host, node.run):
        assert [check for check, one in findings(runner, code=1).items() if one["level"] == "problem"] == ["memory"]


def rootless_docker_run(folder, stack):
    bridge = Bridge(folder, stack, is_rootless=True)
    node = start_single(bridge, [("", 8080, 8080)], memory=512 << 20)
    assert "publish this port" in findings(on_host, code=1)["advertised"]["remedy"]
    node.publish(9092, 9092, network=bridge.network)
    application = bridge.create(["broker"])
    assert advertised(LOCALHOST) == ["localhost:9092"]
    exchange(application, ["-b", "broker:9092"], LOCALHOST)
    check_doctor(on_host, warnings=["machine"])
    check_doctor(node.run)
    check_doctor(application.run, "--admin", "broker:8080", warnings=["machine"])
    assert "MiB, so the kernel" not in node.log()
    check_console(bridge)
    check_strangers(folder)


def docker_run_dev(folder, stack):
    """With the ports that `dev` asks for."""
    bridge = Bridge(folder, stack, is_rootless=True)
    node = bridge.create(["broker"])
    bridge.start(node, ["dev"])
    wait_until("the nodes", lambda: "nodes ready" in node.log(), 120)
    wait_until_healthy(node)
    for host, host_port, port in re.findall(r"-p ([\d.]+):(\d+):(\d+)", node.log()):
        node.publish(int(host_port), int(port), host, bridge.network)
    on_host("kraft-ctl", "topic", "create", "orders", "--partitions", "3")
    assert advertised(LOCALHOST) == ["localhost:9092", "localhost:9102", "localhost:9112"]
    exchange(bridge.create(["broker"]), ["-b", "broker:9092"], LOCALHOST)
    wait_until("a healthy cluster", lambda: on_host("kraft-ctl", "health").startswith("healthy"), 120)
    check_doctor(on_host, warnings=["machine"])
    check_doctor(node.run)
    check_console(bridge)


def dev_on_the_hosts_network(folder, stack):
    """With `--network host`, as in a pod, other machines would reach an open port."""
    host = Container(folder / "host", OTHER_MACHINE, {})
    run([*namespaces.prefix(OTHER_MACHINE), "ip", "link", "add", "docker0", "type", "bridge"])
    run([*namespaces.prefix(OTHER_MACHINE), "ip", "address", "add", "10.84.0.1/24", "dev", "docker0"])
    host.start([*ENTRY, "dev", "--nodes", "1"])
    stack.callback(host.stop)
    wait_until("the node", lambda: "node ready" in host.log(), 120)
    listening = {line.split()[3].rpartition(":")[0] for line in host.run("ss", "-Hltn").splitlines()}
    assert listening <= {"127.0.0.1", "[::ffff:127.0.0.1]"} and listening
    assert "add --host 0.0.0.0" in host.log()


SCENES = (compose, compose_of_0_3, docker_run, rootless_docker_run, docker_run_dev, dev_on_the_hosts_network)
