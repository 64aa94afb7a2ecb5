"""`python -m tests.containers.scenes SCENE FOLDER`: real nodes with the commands and variables that Compose and Helm render."""

import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

import httpx

from tests.certificates import make_authority, make_certificate
from tests.chaos import namespaces
from tests.containers import docker_scenes
from tests.containers.clients import advertised, check_records, exchange
from tests.containers.engine import Container, add_ipv6, ipv6_address
from tests.containers.pods import DOMAIN, HOST, Pod, render, serve_machines
from tests.processes import wait_until

APPLICATION = 4
"""The member of the network that is a client's container."""
PODS = {f"chronik-{number}.{DOMAIN}": number + 1 for number in range(3)}
SERVICE = "chronik.shop.svc.cluster.local"


def wait_for(probe, pods):
    wait_until(probe, lambda: all(pod.passes(probe) for pod in pods), 120)


def install(folder, stack, objects, secret):
    pods = []
    for number in range(3):
        pods.append(pod := Pod(folder, objects, number, PODS, secret))
        stack.callback(pod.stop)
        (port,) = objects["Service", f"chronik-{number}-external"]["spec"]["ports"]
        pod.publish(port["nodePort"], port["port"])
        if number == 0:  # it waits for the others, and must not be restarted for that
            wait_for("startupProbe", pods)
            assert pod.passes("livenessProbe") and not pod.passes("readinessProbe")
    wait_for("readinessProbe", pods)
    for number, pod in enumerate(pods):
        assert f"zone-{number}" in pod.run("kraft-ctl", "nodes", "--format", "json")
    return pods


def helm(folder, stack):
    values = {"external": {"type": "NodePort"}, "kafka": {"num.partitions": 3, "log.retention.ms": 604800000}, "schemaRegistry": {"enabled": True}}
    objects = render(values)
    pods = install(folder, stack, objects, {})
    assert "3 partitions, 3 replicas" in pods[1].run("kraft-ctl", "topic", "create", "orders")
    application, inside, outside = Container(folder / "application", APPLICATION, PODS | {SERVICE: 3}), ["-b", SERVICE], ["-b", f"{HOST}:30093"]
    assert advertised(outside) == [f"{HOST}:{port}" for port in (30092, 30093, 30094)]
    exchange(application, inside, outside)
    assert httpx.get(f"http://{pods[2].address}:8081/subjects", trust_env=False, timeout=60).json() == []

    # A pod comes back with another address, and a fourth one joins.
    assert pods[0].stop() == 0
    names = PODS | {f"chronik-0.{DOMAIN}": 5, f"chronik-3.{DOMAIN}": 6, SERVICE: 3}
    objects = render(values | {"replicas": 4})
    new = [Pod(folder, objects, number, names, {}) for number in (0, 3)]
    for pod in new:
        stack.callback(pod.stop)
    for container in (*pods[1:], application):
        container.set_names(names)
    wait_for("readinessProbe", new)
    wait_until("a healthy cluster", lambda: pods[2].run("kraft-ctl", "health").startswith("healthy"), 120)
    assert pods[1].stop() == 0
    check_records(application, inside)


def stopping_helm(folder, stack):
    """The preStop hook of pod 2 waits while pod 0 is down or behind, but not for ever, and not if all pods stop."""
    objects = render({"external": {"type": "NodePort"}, "kafka": {"num.partitions": 3}})
    pods = install(folder, stack, objects, {})
    pods[2].run("kraft-ctl", "topic", "create", "orders")
    pods[2].run("kraft-ctl", "topic", "create", "single", "--replicas", "1")
    assert "\n0 problems" in pods[2].run("kraft-ctl", "doctor")
    hook = pods[2].spec["lifecycle"]["preStop"]["exec"]["command"]
    ready = "chronik-ready.shop.svc.cluster.local"
    pods[2].set_names(PODS | {ready: [1, 2]})
    pods[2].run("kraft-ctl", "wait-sync", "--timeout", "60")
    assert pods[2].run(*hook) == ""

    assert pods[0].stop() == 0
    wait_until("the leaders to miss pod 0", lambda: "orders" in pods[2].run("kraft-ctl", "partitions", "--problems"))
    assert "stopWaitSeconds has passed" in pods[2].run(*hook[:-1], "1")
    pods[2].set_names(PODS | {ready: [3]})
    assert pods[2].run(*hook) == ""

    pods[2].set_names(PODS | {ready: [2]})
    waiting = pods[2].spawn(hook)
    stack.callback(waiting.kill)
    assert "would lose its majority" in waiting.stdout.readline()
    application = Container(folder / "application", APPLICATION, PODS | {SERVICE: 2})
    exchange(application, ["-b", SERVICE], ["-b", f"{HOST}:30093"])
    assert waiting.poll() is None
    pods[0].start(pods[0].spec["command"])
    assert waiting.wait(120) == 0
    assert pods[2].stop() == 0
    application.run("kcat", "-b", SERVICE, "-P", "-t", "orders", text="with pods 0 and 1\n")
    assert pods[2].run(*hook) == ""  # its node is gone


def secured_helm(folder, stack):
    authority = make_authority(folder)
    certificate, key = make_certificate(authority, "chronik", f"DNS:*.{DOMAIN},DNS:{SERVICE},IP:{HOST}")
    secret = {"tls.crt": certificate.read_text(), "tls.key": key.read_text(), "ca.crt": authority.read_text()}
    (folder / "api.pem").write_text(secret["tls.key"] + secret["tls.crt"])
    serve_machines(folder / "api.pem")
    values = {
        "protocol": "SASL_SSL",
        "external": {"type": "NodePort", "protocol": "SASL_SSL"},
        "tls": {"secretName": "chronik-tls"},
        "kafka": {"sasl.enabled.mechanisms": "SCRAM-SHA-512", "num.partitions": 3},
        "rack": {"from": "node"},
    }
    pods = install(folder, stack, render(values), secret)
    pods[0].run("kraft-ctl", "user", "create", "shop", text="a-long-password\n")
    assert pods[0].run("kraft-ctl", "console").startswith("https://127.0.0.1:8080/console/#/login?ticket=")
    settings = ("security.protocol=SASL_SSL", "sasl.mechanism=SCRAM-SHA-512", "sasl.username=shop", "sasl.password=a-long-password")
    login = [f"-X{setting}" for setting in (*settings, f"ssl.ca.location={authority}")]
    exchange(Container(folder / "application", APPLICATION, PODS | {SERVICE: 3}), ["-b", SERVICE, *login], ["-b", f"{HOST}:30092", *login])


def ipv6_helm(folder, stack):
    add_ipv6(APPLICATION)
    objects = render({"external": {"type": "NodePort"}, "kafka": {"num.partitions": 3}, "restProxy": {"enabled": True}})
    pods = [Pod(folder, objects, number, PODS, {}, ipv6_address) for number in range(3)]
    for pod in pods:
        stack.callback(pod.stop)
    wait_for("readinessProbe", pods)
    application = Container(folder / "application", APPLICATION, PODS | {SERVICE: 3}, address_of=ipv6_address)
    for partition in "012":
        application.run("kcat", "-b", SERVICE, "-P", "-t", "orders", "-p", partition, text=f"record-{partition}\n")
    check_records(application, ["-b", SERVICE])
    assert advertised(["-b", f"[{pods[0].ip}]:9094"]) == [f"{ipv6_address(0)}:{port}" for port in (30092, 30093, 30094)]
    wait_until("a healthy cluster", lambda: pods[2].run("kraft-ctl", "health").startswith("healthy"), 120)
    consumer = httpx.post(f"http://[{pods[1].ip}]:8082/consumers/billing", json={"name": "one"}, trust_env=False, timeout=60).json()
    assert consumer["base_uri"] == f"http://chronik-1.{DOMAIN}:8082/consumers/billing/instances/one"


def bucket_helm(folder, stack):
    """A pod with an empty volume restores what another has saved."""
    keys = {"AWS_ACCESS_KEY_ID": "testkey", "AWS_SECRET_ACCESS_KEY": "testsecret"}
    variables = {"HOME": str(folder), "MINIO_ROOT_USER": "testkey", "MINIO_ROOT_PASSWORD": "testsecret", "AWS_EC2_METADATA_DISABLED": "true"}
    store = Container(folder / "store", 5, {}, variables | dict.fromkeys(("MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"), "off"))
    (folder / "objects/test").mkdir(parents=True)
    store.start([MINIO, "server", str(folder / "objects"), "--address", f"{store.address}:9000", "--quiet"])
    stack.callback(store.stop)
    endpoint = f"http://{store.address}:9000"
    wait_until("the store", lambda: httpx.get(f"{endpoint}/minio/health/cluster", trust_env=False).is_success, 120)
    application = Container(folder / "application", APPLICATION, PODS | {SERVICE: 1})

    def start(name, **remote):
        remote |= {"url": f"s3://test/{name}", "endpoint": endpoint, "region": "us-east-1", "keys": {"secretName": "bucket"}}
        pod = Pod(folder / name, render({"replicas": 1, "kafka": {"num.partitions": 3}, "remote": remote}), 0, PODS, keys)
        stack.callback(pod.stop)
        wait_for("readinessProbe", [pod])
        return pod

    def backups():
        return {path.name for path in (folder / "objects/test/old").glob("**/manifests/*")}

    old = start("old", backupInterval="1s")
    for partition in "012":
        application.run("kcat", "-b", SERVICE, "-P", "-t", "orders", "-p", partition, text=f"record-{partition}\n")
    for _ in range(2):  # the first one may have begun before the last record
        before = backups()
        application.run("kcat", "-b", SERVICE, "-P", "-t", "other", text="change\n")
        wait_until("a further backup", lambda before=before: backups() - before, 120)
    assert old.stop() == 0
    start("new", restoreFrom="s3://test/old")
    check_records(application, ["-b", SERVICE])


MINIO = shutil.which("minio") or shutil.which(f"{sys.prefix}/minio/bin/minio")
SCENES = {scene.__name__: scene for scene in (*docker_scenes.SCENES, helm, stopping_helm, secured_helm, ipv6_helm, bucket_helm)}

if __name__ == "__main__":
    namespaces.enter("tests.containers.scenes", sys.argv[1:])
    network = namespaces.Cuts(6)
    with ExitStack() as running:
        SCENES[sys.argv[1]](Path(sys.argv[2]), running)
