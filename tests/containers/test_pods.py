"""The Helm chart in real pods, under a producer that counts (`make containers`)."""

import json
import os
import re
import shutil
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import httpx
import pytest
from confluent_kafka import Producer

from tests.containers import images, kubernetes, machine
from tests.containers.clients import CONSOLE, ON_A_TEST_MACHINE, advertised
from tests.containers.load import counting, read_all
from tests.containers.machine import ADDRESS
from tests.containers.programs import run
from tests.containers.release import CHART, TRIAL, Release, wait_for
from tests.support.certificates import make_authority, make_certificate

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500), ON_A_TEST_MACHINE]
OUTSIDE = f"{ADDRESS}:30092"
MINIO = shutil.which("minio") or shutil.which(f"{sys.prefix}/minio/bin/minio")


@pytest.fixture(scope="module")
def cluster():
    with ExitStack() as stack:
        kubernetes.start(stack)
        yield


@pytest.fixture
def shop(cluster):
    release = Release(f"shop-{os.urandom(2).hex()}")
    yield release
    release.save_logs()
    release.uninstall()


def spread(shop, count):
    """Give the new pods their share."""
    shop.settle(count)
    shop.ctl("rebalance", "--timeout", 120)
    assert {node for one in shop.ask("partitions", "--topic", "counted") for node in one["replicas"]} == set(range(count))


def take_down(shop, pod):
    """Its node cannot start until the returned function is called."""
    data = shop.volume(pod) / "data"
    data.chmod(0)
    shop.kill(pod)
    wait_for("the pod to be down", lambda: pod not in shop.serving())
    return lambda: data.chmod(0o770)


def test_a_rolling_upgrade_from_0_4_with_more_pods_its_rollback_and_a_second_try(shop, tmp_path):
    shop.install(chart=images.check_out(images.RELEASE_0_4, tmp_path / "old", "deploy/helm") / "deploy/helm/chronik")
    with counting(shop.bootstrap) as load:
        shop.upgrade("replicas=5")
        spread(shop, 5)
        assert shop.images() == {images.CURRENT}
        assert "compiled" in shop.execute("chronik-server", "--version")
        load.wait_for_progress()

        shop.helm("rollback", "chronik")
        shop.settle(3)
        assert shop.images() == {images.PREVIOUS}
        load.wait_for_progress()

        shop.upgrade("replicas=3")
        shop.settle(3)
        shop.ctl("upgrade", "finalize", "--yes")


def test_pods_that_leave_first_move_their_data(shop):
    outside = ("--set", "external.type=NodePort")
    shop.install(*outside)
    with counting(OUTSIDE) as load:
        shop.upgrade("replicas=5")
        spread(shop, 5)
        before = shop.uids()
        shop.helm("upgrade", "chronik", CHART, *TRIAL, *outside)  # it forgets the number
        assert "fewer than three nodes" in shop.upgrade("replicas=2", code=1)
        assert "only a pod that was started with moveDataOnScaleDown" in shop.upgrade("replicas=3,moveDataOnScaleDown=false", code=1)
        assert (shop.serving(), shop.uids()) == (set(range(5)), before)

        shop.helm("rollback", "chronik", 1)
        shop.settle(3)
        load.wait_for_progress()

        shop.upgrade("replicas=5")  # with the volumes of the removed nodes
        spread(shop, 5)
        assert "joins again without data" in shop.log(4)
        rendered = shop.helm("template", "chronik", CHART, *TRIAL, *outside)
        shop.kubectl("apply", "-f", "-", text=rendered)
        shop.settle(3)
        assert shop.uids().items() <= before.items()


def test_a_pod_whose_data_cannot_move_stays_and_a_removal_can_be_taken_back(shop):
    shop.install("--set", "replicas=4")
    with counting(shop.bootstrap) as load:
        shop.ctl("config", "set", "broker", "all", "chronik.move.bytes.per.second=1")
        shop.kubectl("scale", "statefulset", "chronik", "--replicas=3")
        wait_for("the move", lambda: "runs: decommission node 3" in shop.log(3))
        load.wait_for_progress()
        shop.kubectl("scale", "statefulset", "chronik", "--replicas=4")
        shop.settle(4)
        assert [task["state"] for task in shop.ask("task", "list")] == ["cancelled"]

        shop.ctl("config", "set", "broker", "all", "chronik.move.bytes.per.second=1000000000")
        shop.kubectl("scale", "statefulset", "chronik", "--replicas=1")
        for pod in (1, 2):
            wait_for("the reason", lambda pod=pod: re.search(r"this pod stops when .* needs 3 nodes.*raise replicas again", shop.log(pod)))
        load.wait_for_progress()
        shop.kubectl("scale", "statefulset", "chronik", "--replicas=3")
        shop.settle(3)

        shop.kubectl("scale", "statefulset", "chronik", "--replicas=0")  # a pause
        wait_for("the end of the pods", lambda: not shop.pods())
        shop.kubectl("scale", "statefulset", "chronik", "--replicas=3")
        shop.settle(3)


def test_a_leaving_pod_that_is_down_is_removed_too_and_can_return(shop):
    shop.install("--set", "replicas=5")
    with counting(shop.bootstrap):
        mend = take_down(shop, 3)
        wait_for("the others to notice", lambda: not shop.ask("nodes", pod=4)[3]["reachable"])
        shop.upgrade("replicas=3")
        shop.settle(3)

        mend()
        shop.upgrade("replicas=5")  # node 3 has not heard of its removal
        spread(shop, 5)


def test_a_pod_that_crashed_during_its_move_stays_when_its_number_returns(shop):
    shop.install("--set", "replicas=4")
    with counting(shop.bootstrap):
        shop.ctl("config", "set", "broker", "all", "chronik.move.bytes.per.second=1")
        shop.upgrade("replicas=3")
        wait_for("the move", lambda: "runs: decommission node 3" in shop.log(3))
        shop.kill(3)
        wait_for("the end of the pod", lambda: 3 not in shop.pods())
        shop.upgrade("replicas=4")
        shop.settle(4)
        wait_for("the end of the task", lambda: shop.ask("task", "list")[-1]["state"] == "cancelled")


def test_a_new_release_finds_all_old_volumes_and_a_deleted_namespace_holds_no_pod(shop):
    shop.install("--set", "replicas=4")
    shop.ctl("topic", "create", "wide", "--replicas", 4)
    shop.helm("uninstall", "chronik")
    wait_for("the end of the pods", lambda: not shop.pods())
    shop.install()
    shop.settle(4)

    shop.upgrade("replicas=3")
    wait_for("the reason", lambda: "needs 4 nodes" in shop.log(3))
    shop.kubectl("delete", "namespace", shop.namespace, "--wait=false")
    wait_for("the end of the pods", lambda: not shop.pods())


def test_pods_are_killed_and_deleted_and_a_volume_is_lost(shop):
    shop.install()
    assert "\n0 problems" in shop.ctl("doctor")
    with counting(shop.bootstrap) as load:
        shop.kill(1)
        load.wait_for_progress()
        shop.settle(3)

        before = shop.uids()
        shop.kubectl("delete", "pod", "chronik-1", "chronik-2", "--wait=false")
        wait_for("the new pod 2", lambda: shop.uids()[2] != before[2])
        assert shop.uids()[1] == before[1] and "would lose its majority" in shop.log(1)
        shop.settle(3)

        shop.replace(0, 1, 2)
        shop.settle(3)
        load.wait_for_progress()

        shop.kubectl("delete", "pvc", "data-chronik-0", "--wait=false")
        shop.replace(0)
        wait_for("the refusal", lambda: "chronik unregister 0" in shop.log(0))
        shop.ctl("unregister", 0, "--yes", pod=1)
        shop.settle(3)
        assert all(0 in one["isr"] for one in shop.ask("partitions", "--topic", "counted"))


def test_no_second_pod_stops_while_one_is_down(shop):
    shop.install()
    with counting(shop.bootstrap) as load:
        mend = take_down(shop, 0)
        before = shop.uids()
        assert "while chronik-0 is not ready" in shop.upgrade("podLabels.try=first", code=1)
        assert "No pod was restarted" in shop.upgrade("podLabels.try=first,updateStrategy=OnDelete")
        assert "while chronik-0 is not ready" in shop.upgrade("updateStrategy=RollingUpdate", code=1)
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "chronik-1"}}
        drain = ("create", "--raw", f"/api/v1/namespaces/{shop.namespace}/pods/chronik-1/eviction", "-f", "-")
        assert "disruption budget" in shop.kubectl(*drain, text=json.dumps(eviction), code=1)

        shop.kubectl("delete", "pod", "chronik-2", "--wait=false")  # as a rollback would
        wait_for("the hook", lambda: "would lose its majority" in shop.log(2))
        load.wait_for_progress()
        assert shop.uids() == before

        mend()
        shop.replace(0)
        wait_for("all pods", lambda: len(shop.serving()) == 3)
        shop.upgrade("updateStrategy=RollingUpdate")
        shop.settle(3)
        assert {pod["metadata"]["labels"]["try"] for pod in shop.pods().values()} == {"first"}


def put_certificate(shop, authority, name):
    certificate, key = make_certificate(authority, name, f"DNS:*.{shop.domain},DNS:{shop.service},IP:{ADDRESS}")
    files = {"tls.crt": certificate.read_text(), "tls.key": key.read_text(), "ca.crt": authority.read_text()}
    kubernetes.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "chronik-tls", "namespace": shop.namespace}, "stringData": files})
    return files["tls.crt"]


def test_tls_logins_zones_and_the_gateway(shop, tmp_path):
    authority = make_authority(tmp_path)
    put_certificate(shop, authority, "first")
    values = {
        "protocol": "SASL_SSL",
        "external": {"type": "NodePort", "protocol": "SASL_SSL"},
        "tls": {"secretName": "chronik-tls"},
        "kafka": {"sasl.enabled.mechanisms": "SCRAM-SHA-512"},
        "rack": {"from": "node"},
        "schemaRegistry": {"enabled": True},
        "restProxy": {"enabled": True},
    }
    shop.install(values=values)
    assert {node["rack"] for node in shop.ask("nodes")} == {kubernetes.ZONE}
    shop.ctl("user", "create", "admin", text="a-long-password\n")
    assert shop.ctl("console").startswith("https://127.0.0.1:8080/console/#/login?ticket=")
    login = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(authority)}
    login |= {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "admin", "sasl.password": "a-long-password"}
    with counting(OUTSIDE, login) as load:
        assert "counted" in shop.execute("env", "CHRONIKCTL_PASSWORD=a-long-password", "kraft-ctl", "topic", "list", "--user", "admin", pod=1)
        with httpx.Client(verify=ssl.create_default_context(cafile=authority), auth=("admin", "a-long-password"), trust_env=False, timeout=60) as web:
            assert web.get(f"https://{shop.service}:8081/subjects").json() == []
            consumer = web.post(f"https://chronik-1.{shop.domain}:8082/consumers/billing", json={"name": "one"}).json()
            assert consumer["base_uri"] == f"https://chronik-1.{shop.domain}:8082/consumers/billing/instances/one"

        before = shop.uids()
        renewed = put_certificate(shop, authority, "renewed")
        for port in (30092, 30093, 30094):
            wait_for("the renewed certificate", lambda port=port: ssl.get_server_certificate((ADDRESS, port)) == renewed)
        assert shop.uids() == before

        shop.upgrade("replicas=4")
        spread(shop, 4)
        shop.upgrade("replicas=3")
        shop.settle(3)
    assert read_all({"bootstrap.servers": shop.bootstrap, **login}) == load.log


def test_pods_with_ipv6_listen_on_it(shop):
    kubernetes.set_pod_networks(kubernetes.PODS, kubernetes.PODS_IPV6)
    try:
        shop.install("--set", "ipFamilyPolicy=PreferDualStack")
    finally:
        kubernetes.set_pod_networks(kubernetes.PODS)
    address = shop.pods()[0]["status"]["podIPs"][1]["ip"]
    assert advertised(["-b", f"[{address}]:9092"]) == [f"chronik-{pod}.{shop.domain}:9092" for pod in range(3)]
    with counting(f"[{address}]:9092", {"broker.address.family": "v6"}):
        shop.settle(3)


def claims(shop):
    return [claim["spec"]["resources"]["requests"]["storage"] for claim in shop.get("pvc")["items"]]


def test_claims_grow_without_a_restart_and_never_shrink(shop):
    shop.install("--set", "replicas=1")
    before = shop.uids()
    shop.upgrade("storage.size=1.5Ti,replicas=1")
    assert (claims(shop), shop.uids()) == (["1536Gi"], before)
    assert "cannot shrink: set it to 20Gi or more" in shop.upgrade("storage.size=20G", code=1)
    shop.helm("rollback", "chronik", 1)
    assert claims(shop) == ["1536Gi"]


def test_claims_that_cannot_grow_fail_the_upgrade(shop):
    kubernetes.add_volumes(1, kubernetes.FIXED)
    shop.install("--set", f"replicas=1,storage.className={kubernetes.FIXED}")
    assert "chronik-enlarge" in shop.upgrade("storage.size=30Gi", code=1)
    assert "data-chronik-0 cannot grow to 30Gi" in shop.kubectl("logs", "job/chronik-enlarge")
    assert claims(shop) == ["20Gi"]


@pytest.mark.skipif(not MINIO, reason="needs minio")
def test_a_new_release_restores_the_backup_of_another(shop, tmp_path):
    (tmp_path / "backups").mkdir()
    endpoint = f"http://{ADDRESS}:9000"
    variables = ["MINIO_ROOT_USER=testkey", "MINIO_ROOT_PASSWORD=testsecret", "MINIO_UPDATE=off", "MINIO_BROWSER=off"]
    keys = ["--from-literal=AWS_ACCESS_KEY_ID=testkey", "--from-literal=AWS_SECRET_ACCESS_KEY=testsecret"]
    shop.kubectl("create", "secret", "generic", "bucket", *keys)
    remote = {"url": "s3://backups/shop", "endpoint": endpoint, "region": "us-east-1", "keys": {"secretName": "bucket"}, "backupInterval": "2s"}
    with ExitStack() as stack:
        machine.start(stack, "env", *variables, MINIO, "server", tmp_path, "--address", f"{ADDRESS}:9000", log="minio")
        wait_for("the store", lambda: run(["curl", "--fail", f"{endpoint}/minio/health/cluster"]) == "")
        shop.install(values={"remote": remote})
        with counting(shop.bootstrap) as load:
            pass
        shop.ctl("backup", "now", "--timeout", 120)
        shop.uninstall()

        shop.install(values={"remote": remote | {"restoreFrom": remote["url"], "takeOver": True}})
        shop.settle(3)
        assert read_all({"bootstrap.servers": f"chronik-0.{shop.domain}"}) == load.log


def fill(bootstrap, topic, count):
    """With JSON records of 500 bytes."""
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 50, "log_level": 0})
    for number in range(count):
        producer.produce(topic, json.dumps({"id": number, "shop": number % 10, "note": os.urandom(230).hex()}))
        if len(producer) >= 20_000:
            assert producer.flush(120) == 0
    assert producer.flush(120) == 0


def test_the_consoles_queries_stay_within_512_mb_under_load(shop):
    shop.install("--set", "schemaRegistry.enabled=true")
    shop.ctl("topic", "create", "orders", "--partitions", 6)
    ticket = shop.ctl("console").partition("ticket=")[2].split()[0]
    address = f"http://{shop.pods()[0]['status']['podIP']}:8080/console/api"
    with counting(shop.bootstrap, per_second=2000, padding=1000), httpx.Client(base_url=address, **CONSOLE) as browser:
        fill(shop.bootstrap, "orders", 400_000)
        browser.post("login", json={"ticket": ticket}).raise_for_status()

        def query(text):
            return json.loads(browser.post("sql", json={"query": text}, timeout=400).raise_for_status().text.splitlines()[-1])

        grouped = "select shop, count(*) from orders group by 1 order by 1"
        too_large = [
            "select len(repeat('x', 2_000_000_000))",
            "select count(distinct range) from range(1e9::bigint)",
            "select list(note) from orders",
        ]
        with ThreadPoolExecutor(4) as pool:
            *refused, answered = pool.map(query, [*too_large, grouped])
        assert answered.get("rows") == [[str(number), "40000"] for number in range(10)], answered
        assert all("memory" in one["message"] for one in refused), refused

    assert [pod["status"]["containerStatuses"][0]["restartCount"] for pod in shop.pods().values()] == [0, 0, 0]
    assert "oom_kill 0" in shop.execute("cat", "/sys/fs/cgroup/memory/memory.oom_control").splitlines()
