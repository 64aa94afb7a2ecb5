"""The image in a Docker engine: what the host, other containers and another machine get (`make containers`). This process is the host."""

import json
import re
from contextlib import ExitStack

import httpx
import pytest
import yaml

from tests.containers import machine
from tests.containers.clients import CONSOLE, ON_A_TEST_MACHINE, advertised
from tests.containers.images import ROOT
from tests.containers.load import counting
from tests.containers.machine import ADDRESS, state
from tests.containers.programs import run
from tests.containers.release import wait_for

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), ON_A_TEST_MACHINE]
RELEASE_0_3 = "a70bd6ae"
LOCALHOST = ["-b", "localhost:9092", "-X", "broker.address.family=v4"]
THREE_ON_LOCALHOST = ["localhost:9092", "localhost:9102", "localhost:9112"]
NOT_OF_A_SCENE = ("disk", "disk speed", "clock", "limits")
FOR_KAFKAS_IMAGE = """
services:
  broker:
    image: chronik
    user: "1000"
    ports: ["9092:9092"]
    volumes: ["data:/var/lib/kafka/data"]
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: HOST://:9092,DOCKER://:19092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,DOCKER://broker:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,DOCKER:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@broker:9093
    healthcheck:
      test: /opt/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server broker:19092
      interval: 5s
      retries: 20
  topics:
    image: chronik
    depends_on: {broker: {condition: service_healthy}}
    command: sh -c 'kafka-topics --bootstrap-server broker:19092 --create --if-not-exists --topic orders --partitions 3 && sleep infinity'
    init: true
volumes:
  data:
"""


@pytest.fixture(autouse=True)
def engine(request):
    yield
    for name in docker("ps", "--all", "--format", "{{.Names}}").split():
        (state() / "logs" / f"{request.node.name}-{name}").write_text(log(name))
    machine.remove_containers()


@pytest.fixture(scope="module")
def stranger():
    """Runs a command on another machine, which reaches the published ports."""
    run(["ip", "netns", "add", "stranger"])
    run(["ip", "link", "add", "stranger", "master", machine.BRIDGE, "up", "type", "veth", "peer", "name", "eth0", "netns", "stranger"])
    run(["ip", "-n", "stranger", "address", "add", "10.88.0.250/24", "dev", "eth0"])
    for device in ("eth0", "lo"):
        run(["ip", "-n", "stranger", "link", "set", device, "up"])
    return lambda *command, **options: run(["ip", "netns", "exec", "stranger", *command], **options)


def docker(*arguments, **options):
    return run(["docker", *arguments], **options)


def compose(text, *arguments):
    return run(["docker-compose", "--project-name", "chronik", "--project-directory", ROOT, "-f", "-", *arguments], text)


def log(container):
    return run(["sh", "-c", f"docker logs {container} 2>&1"])


def on_host(*command, **options):
    return run(command, **options)


def inside(container):
    return lambda *command, **options: docker("exec", "-i", container, *command, **options)


def in_network(network):
    """Runs a command in a further container."""
    return lambda *command, **options: docker("run", "--rm", "-i", "--network", network, "chronik", *command, **options)


def health(container):
    return docker("inspect", "--format", "{{.State.Health.Status}}", container).strip()


def start(*flags, command=()):
    docker("run", "-d", "--name", "broker", *flags, "chronik", *command)
    wait_for("the health check", lambda: health("broker") == "healthy")


def follow(advice):
    """Run the `docker exec` command that ends `advice`."""
    container, command = re.search(r"docker exec -it (\w+) (chronik .*)", advice).groups()
    return inside(container)(*command.split())


def findings(runner, *flags, code=0):
    """Those of the doctor, by check."""
    found = json.loads(runner("kraft-ctl", "doctor", "--format", "json", *flags, code=code))["findings"]
    return {one["check"]: one for one in reversed(found) if one["check"] not in NOT_OF_A_SCENE}


def check_doctor(runner, *flags, warnings=()):
    found = findings(runner, *flags)
    assert {check for check, one in found.items() if one["level"] != "ok"} == set(warnings), found
    return found


def check_console():
    """The login page names one command, whose link lets the browser in, once."""
    with httpx.Client(base_url="http://localhost:8080/console/api", **CONSOLE) as browser:
        refusal = browser.get("session")
        assert (refusal.status_code, refusal.json()["login"]["secured"]) == (401, False)
        ticket = re.match(r"http://127.0.0.1:8080/console/#/login\?ticket=(\S+)", follow(refusal.json()["login"]["command"]))[1]
        assert browser.post("login", json={"ticket": ticket}).is_success
        assert "orders" in browser.get("topics").text
        assert browser.post("login", json={"ticket": ticket}).status_code == 401


def check_no_rights(stranger):
    admin = f"{ADDRESS}:8080"
    for command in ("console", "snapshot"):
        assert "this node has none" in stranger("kraft-ctl", command, "--admin", admin, code=5)
    assert "needs a login" in stranger("curl", "-s", "-H", "Host: localhost:8080", f"http://{admin}/console/api/topics")


def exchange(application, bootstrap, outside=LOCALHOST):
    """The host writes to each leader, and a container reads it."""
    for partition in "012":
        run(["kcat", *outside, "-P", "-t", "orders", "-p", partition], f"record-{partition}\n")
    read = application("kafka-console-consumer", "--bootstrap-server", bootstrap, "--topic", "orders", "--from-beginning", "--max-messages", 3)
    assert sorted(read.split()) == ["record-0", "record-1", "record-2"]


def start_three(text):
    compose(text, "up", "--wait")
    on_host("kraft-ctl", "topic", "create", "orders", "--partitions", 3)
    assert advertised(LOCALHOST) == THREE_ON_LOCALHOST
    exchange(in_network("chronik_default"), "node3:19092")
    on_host("kraft-ctl", "health", "--wait", "healthy", "--timeout", 240)


def test_the_compose_file(stranger):
    start_three((ROOT / "docker-compose.yml").read_text())
    found = check_doctor(on_host, warnings=["machine"])
    assert "3 of 3" in found["advertised"]["text"]
    assert "\n0 problems" in follow(found["machine"]["remedy"])
    assert "3 of 3" in check_doctor(inside("chronik-node2-1"))["advertised"]["text"]
    assert "3 of 3" in check_doctor(in_network("chronik_default"), "--admin", "node1:8080", warnings=["machine"])["advertised"]["text"]
    assert httpx.get("http://127.0.0.1:8091/subjects", trust_env=False, timeout=60).json() == []

    check_console()
    assert inside("chronik-node1-1")("cat", "data/admin.header").split()[-1] not in log("chronik-node1-1")
    follow(on_host("kraft-ctl", "rebalance", code=5).replace("...", "rebalance"))
    check_no_rights(stranger)
    assert "CHRONIK_ADVERTISED_HOST" in findings(stranger, "--admin", f"{ADDRESS}:8080", code=1)["advertised"]["remedy"]
    assert "Failed to connect" in stranger("curl", "-sS", f"http://{ADDRESS}:8081/subjects", code=7)


def test_compose_prints_the_lines_of_the_readme():
    """The image is built already, because a sealed machine reaches no registry."""
    shown = re.findall(r"(?m)^ ?Container .*", (ROOT / "README.md").read_text())
    printed = run(["sh", "-c", "docker-compose up --wait 2>&1"], cwd=ROOT)
    assert shown and {line.strip() for line in shown} <= {line.strip() for line in printed.splitlines()}, printed


def test_the_compose_file_keeps_every_record_through_kills_and_new_containers():
    text = (ROOT / "docker-compose.yml").read_text()
    compose(text, "up", "--wait")
    with counting(",".join(THREE_ON_LOCALHOST), {"broker.address.family": "v4"}) as load:
        compose(text, "kill", "node1")
        load.wait_for_progress()
        compose(text, "stop", "node2")
        assert docker("inspect", "--format", "{{.State.ExitCode}}", "chronik-node2-1").strip() == "0"
        wait_for("the last node to be unhealthy", lambda: health("chronik-node3-1") == "unhealthy")
        compose(text, "up", "--detach")
        load.wait_for_progress()
        compose(text, "down")
        compose(text, "up", "--wait")


def test_the_compose_file_of_0_3():
    file = yaml.safe_load(run(["git", "-C", ROOT, "show", f"{RELEASE_0_3}:docker-compose.yml"]))
    for service in file["services"].values():
        del service["ulimits"]  # they may be above the engine's own
    start_three(json.dumps(file))
    check_doctor(on_host, warnings=["machine"])


def test_a_compose_file_for_kafkas_image():
    compose(FOR_KAFKAS_IMAGE, "up", "--wait")
    wait_for("the topic", lambda: "Created topic orders" in log("chronik-topics-1"))
    exchange(inside("chronik-topics-1"), "broker:19092")
    compose(FOR_KAFKAS_IMAGE, "down")
    compose(FOR_KAFKAS_IMAGE, "up", "--wait", "broker")
    assert len(run(["kcat", *LOCALHOST, "-C", "-t", "orders", "-e", "-q"]).split()) == 3


def test_one_container_under_any_port_and_with_too_little_memory():
    docker("network", "create", "shop")
    start("--network", "shop", "-p", "127.0.0.1:29092:9092", "-p", "127.0.0.1:8080:8080", "--memory", "256m")
    inside("broker")("kraft-ctl", "topic", "create", "orders", "--partitions", 3)
    address = docker("inspect", "--format", "{{.NetworkSettings.Networks.shop.IPAddress}}", "broker").strip()
    outside = ["-b", "127.0.0.1:29092"]
    assert advertised(outside) == [f"{address}:9092"]
    exchange(in_network("shop"), "broker:9092", outside)
    assert re.search(r"WARN.*only 256 MiB.*at least 512 MB", log("broker"))
    assert [check for check, one in findings(on_host, code=1).items() if one["level"] == "problem"] == ["memory"]


def test_dev_runs_three_nodes_in_one_container():
    docker("network", "create", "shop")
    start("--network", "shop", *(f"--publish=127.0.0.1:{port}:{port}" for port in (9092, 9102, 9112, 8080)), command=["dev"])
    wait_for("the nodes", lambda: "nodes ready" in log("broker"))
    on_host("kraft-ctl", "topic", "create", "orders", "--partitions", 3)
    exchange(in_network("shop"), "broker:9092")
    on_host("kraft-ctl", "health", "--wait", "healthy", "--timeout", 240)
    check_doctor(on_host, warnings=["machine"])
    check_doctor(inside("broker"))
    check_console()


def test_dev_stays_on_loopback_in_the_hosts_network(stranger):
    start("--network", "host", command=["dev", "--nodes", 1])
    wait_for("the node", lambda: "add --host 0.0.0.0" in log("broker"))
    assert advertised(LOCALHOST)
    for port in (9092, 9093, 8080, 8081, 8082):
        assert "Failed to connect" in stranger("curl", "-sS", f"http://{ADDRESS}:{port}", code=7)


@pytest.fixture
def rootless(monkeypatch):
    """A second engine, in a user namespace and behind a proxy for ports: the host has no route to its containers."""
    archive = state() / "chronik.tar"
    docker("save", "-o", archive, "chronik:latest")
    for file in ("/etc/subuid", "/etc/subgid"):
        with open(file, "a") as ranges:
            print("root:200000:65536", file=ranges)
    folder = state() / "rootless"
    kit = ["rootlesskit", "--net=slirp4netns", "--port-driver=builtin", "--copy-up=/etc", "--copy-up=/run", "--propagation=rslave"]
    daemon = f"rm -f /run/docker* /run/containerd /run/xtables.lock; exec dockerd --rootless -H unix://{folder}/docker.sock --data-root {folder}/data"
    (folder / "proc").mkdir(parents=True)
    run(["mount", "-t", "proc", "proc", folder / "proc"])  # a user namespace may mount /proc only if it sees one without covered parts
    with ExitStack() as stack, monkeypatch.context() as patch:
        machine.start(stack, "env", f"XDG_RUNTIME_DIR={folder}", *kit, "sh", "-c", daemon, log="rootless")
        patch.setenv("DOCKER_HOST", f"unix://{folder}/docker.sock")
        wait_for("the rootless engine", lambda: docker("info"), 120)
        docker("load", "-i", archive)
        yield
        machine.remove_containers()


def test_one_container_of_a_rootless_engine(rootless, stranger):
    docker("network", "create", "shop")
    start("--network", "shop", "-p", "9092:9092", "-p", "8080:8080")
    on_host("kraft-ctl", "topic", "create", "orders", "--partitions", 3)
    assert advertised(LOCALHOST) == ["localhost:9092"]
    exchange(in_network("shop"), "broker:9092")
    check_doctor(on_host, warnings=["machine"])
    check_doctor(inside("broker"))
    check_doctor(in_network("shop"), "--admin", "broker:8080", warnings=["machine"])
    check_console()
    check_no_rights(stranger)
