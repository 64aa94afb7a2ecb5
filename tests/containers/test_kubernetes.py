"""The chart against Kubernetes' own API server and controllers (`make containers`)."""

import itertools
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import chronik
from tests.containers.control_plane import TOOLS, control_plane, namespace
from tests.containers.pods import CHART
from tests.processes import wait_until

MISSING = [tool for tool in TOOLS if not shutil.which(tool)]
pytestmark = [pytest.mark.long, pytest.mark.timeout(600), pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")]

RELEASE_0_3 = "a70bd6ae"
BASICS = "image.repository=chronik,minReadySeconds=0"
HIGHEST_FIRST = ["chronik-2", "chronik-1", "chronik-0"]
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with control_plane(tmp_path_factory.mktemp("kubernetes")) as made:
        for name, grows in (("growing", True), ("fixed", False)):
            made.create("/apis/storage.k8s.io/v1/storageclasses", name, provisioner="example.com/none", allowVolumeExpansion=grows)
        yield made


@pytest.fixture(scope="module")
def old_chart(tmp_path_factory):
    folder = tmp_path_factory.mktemp("old")
    archive = subprocess.check_output(["git", "archive", RELEASE_0_3, "deploy/helm"], cwd=Path(CHART).parents[2])
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder / "deploy/helm/chronik"


@pytest.fixture
def shop(plane):
    with namespace(plane, f"shop-{next(NUMBERS)}") as made:
        yield made


def install(shop, chart=CHART, values="replicas=3"):
    shop.helm("install", "chronik", chart, "--set", f"{BASICS},{values}")
    shop.wait_for_rollout()
    shop.started.clear()
    shop.ready_at_start.clear()


def upgrade(shop, values, chart=CHART):
    return shop.helm("upgrade", "chronik", chart, "--reuse-values", "--set", values)


def images(shop):
    return {pod["spec"]["containers"][0]["image"] for pod in shop.pods().values()}


def test_an_upgrade_from_0_3_and_its_rollback_restart_one_pod_after_the_other(shop, old_chart):
    install(shop, old_chart, "external.type=NodePort,rack.from=node,restProxy.enabled=true")
    upgrade(shop, r"podLabels.azure\.workload\.identity/use=true")
    shop.wait_for_rollout()
    assert images(shop) == {f"chronik:{chronik.__version__}"}
    assert {pod["metadata"]["labels"]["azure.workload.identity/use"] for pod in shop.pods().values()} == {"true"}
    shop.helm("rollback", "chronik")
    shop.wait_for_rollout()
    assert images(shop) == {"chronik:0.3.0"}
    assert shop.started == HIGHEST_FIRST * 2
    assert shop.ready_at_start == [2] * 6


def test_the_namespace_enforces_the_restricted_standard(shop):
    shop.plane.create(f"{shop.path}/serviceaccounts", "default")
    response = shop.plane.http.post(f"{shop.path}/pods", json={"metadata": {"name": "any"}, "spec": {"containers": [{"name": "a", "image": "a"}]}})
    assert response.status_code == 403 and "restricted" in response.text


def test_kubernetes_alone_stops_a_second_pod(shop, old_chart):
    """The reason for the chart's check and hook."""
    if int(shop.plane.get("/version")["minor"]) >= 35:
        pytest.skip("this Kubernetes may count the pods that are down")
    install(shop, old_chart)
    shop.take_down("chronik-0")
    upgrade(shop, "image.tag=next", old_chart)
    wait_until("a restart", lambda: shop.ready_at_start)
    assert (shop.started[0], shop.ready_at_start[0]) == ("chronik-2", 1)


@pytest.mark.parametrize("is_old", [True, False])
def test_an_upgrade_is_refused_while_a_pod_is_down_but_can_repair_that_pod(shop, old_chart, is_old):
    install(shop, old_chart if is_old else CHART)
    shop.take_down("chronik-0")
    before = shop.stateful_set()["spec"]
    with pytest.raises(AssertionError, match="while chronik-0 is not ready") as refusal:
        upgrade(shop, "image.tag=next")
    assert shop.stateful_set()["spec"] == before

    flags = re.search(r"is the repair, add (.*?),", str(refusal.value))[1].split()
    assert "No pod was restarted" in shop.helm("upgrade", "chronik", CHART, "--reuse-values", "--set", "image.tag=next", *flags)
    with pytest.raises(AssertionError, match="while chronik-0 is not ready"):
        upgrade(shop, "updateStrategy=RollingUpdate")
    shop.plane.http.delete(f"{shop.path}/pods/chronik-0").raise_for_status()
    wait_until("the new pod", lambda: shop.started)
    shop.down.clear()
    wait_until("all pods", lambda: len(shop.ready()) == 3)
    upgrade(shop, "updateStrategy=RollingUpdate")
    shop.wait_for_rollout()
    assert images(shop) == {"chronik:next"}
    assert shop.started == ["chronik-0", "chronik-2", "chronik-1"]
    assert shop.ready_at_start == [2] * 3


def test_an_upgrade_that_stops_no_further_pod_is_not_refused(shop):
    install(shop)
    shop.take_down("chronik-2")
    upgrade(shop, "image.tag=next")
    wait_until("the restart of the pod that is down", lambda: shop.started)
    shop.down.clear()
    shop.wait_for_rollout()
    shop.take_down("chronik-0")
    upgrade(shop, "replicas=4")
    wait_until("the fourth pod", lambda: "chronik-3" in shop.ready())
    assert shop.started == [*HIGHEST_FIRST, "chronik-3"]

    shop.take_down("chronik-1")  # no majority is left to lose
    upgrade(shop, "image.tag=repair")


def test_volumes_grow_also_those_of_later_pods_and_a_rollback_works(shop, old_chart):
    install(shop, old_chart, "storage.className=growing")
    upgrade(shop, "storage.size=30Gi")
    assert shop.claims() == ["30Gi"] * 3
    shop.wait_for_rollout()
    shop.started.clear()
    upgrade(shop, "storage.size=1.5Ti,replicas=4")
    assert shop.claims() == ["1536Gi"] * 4
    assert shop.started == ["chronik-3"]
    assert shop.plane.get(f"/apis/rbac.authorization.k8s.io/v1/namespaces/{shop.name}/roles")["items"] == []

    upgrade(shop, "storage.size=20Gi")  # as after claims were enlarged by hand
    with pytest.raises(AssertionError, match="cannot shrink: set it to 20Gi or more"):
        upgrade(shop, "storage.size=20G")
    shop.helm("rollback", "chronik", "1")
    assert shop.claims() == ["1536Gi"] * 4


def test_volumes_that_cannot_grow_fail_the_upgrade(shop):
    install(shop, values="storage.className=fixed")
    with pytest.raises(AssertionError, match="chronik-enlarge"):
        upgrade(shop, "storage.size=30Gi")
    assert "data-chronik-0 cannot grow to 30Gi" in shop.job_output and "must support resize" in shop.job_output
    upgrade(shop, "storage.size=20Gi")
    assert (shop.claims(), shop.started) == (["20Gi"] * 3, [])
