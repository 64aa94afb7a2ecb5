"""docker-compose.yml and the Helm chart, rendered by their own tools (`make containers`)."""

import os
import shutil
import subprocess
import sys
import tomllib

import pytest

from tests.chaos import namespaces
from tests.containers.engine import run
from tests.containers.pods import CHART, render
from tests.containers.scenes import MINIO, SCENES

MISSING = [tool for tool in ("helm", "docker-compose", "kcat") if not shutil.which(tool)]
pytestmark = [pytest.mark.long, pytest.mark.timeout(600), pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")]


@pytest.mark.parametrize("scene", SCENES)
def test_rendered_nodes_serve_the_host_and_other_containers(scene, tmp_path):
    if reason := namespaces.why_unusable() or (scene == "bucket_helm" and not MINIO and "needs minio"):
        pytest.skip(reason)
    if scene == "docker_run" and os.geteuid():
        pytest.skip("without root, every container looks like one of a rootless engine")
    done = subprocess.run([sys.executable, "-m", "tests.containers.scenes", scene, str(tmp_path)], check=False)
    assert done.returncode == 0, "\n".join(f"{log}:\n{log.read_text()[-1500:]}" for log in tmp_path.glob("**/log"))


def test_the_chart_passes_helms_linter():
    assert "0 chart(s) failed" in run(["helm", "lint", "--strict", CHART, "--set", "image.repository=chronik"])


def test_a_further_pod_restarts_none():
    three, four = (render({"replicas": count})["StatefulSet", "chronik"]["spec"]["template"] for count in (3, 4))
    assert three == four


def test_all_pods_of_a_restore_are_seeds_and_get_its_time():
    objects = render({"replicas": 5, "remote": {"restoreFrom": "s3://b/a", "restoreAt": "2026-12-17 09:30Z"}})
    assert len(tomllib.loads(objects["ConfigMap", "chronik"]["data"]["chronik.toml"])["cluster"]["seed_nodes"]) == 5
    variables = objects["StatefulSet", "chronik"]["spec"]["template"]["spec"]["containers"][0]["env"]
    assert {"name": "RESTORE_AT", "value": "2026-12-17 09:30Z"} in variables


def test_settings_arrive_as_typed():
    kafka = {"ssl.principal.mapping.rules": 'RULE:^CN=(\\w+)"<&$/$1/', "log.retention.bytes": 10**12, "auto.create.topics.enable": False}
    objects = render({"kafka": kafka | {"default": {"replication": {"factor": 5}}}})
    assert tomllib.loads(objects["ConfigMap", "chronik"]["data"]["chronik.toml"])["kafka"] == kafka | {"default.replication.factor": 5}


def test_large_numbers_keep_their_digits():
    values = {"image": {"tag": 20260101}, "podSecurityContext": {"runAsUser": 1000680000}, "kafka": {"log.retention.ms": 2**63 - 1}}
    objects = render(values)
    pod = objects["StatefulSet", "chronik"]["spec"]["template"]["spec"]
    assert (pod["containers"][0]["image"], pod["securityContext"]["runAsUser"]) == ("chronik:20260101", 1000680000)
    assert tomllib.loads(objects["ConfigMap", "chronik"]["data"]["chronik.toml"])["kafka"]["log.retention.ms"] == 2**63 - 1


def test_extra_volumes_are_mounted():
    volume, mount = {"name": "stores", "secret": {"secretName": "stores"}}, {"name": "stores", "mountPath": "/stores"}
    pod = render({"extraVolumes": [volume], "extraVolumeMounts": [mount]})["StatefulSet", "chronik"]["spec"]["template"]["spec"]
    assert volume in pod["volumes"] and mount in pod["containers"][0]["volumeMounts"]


def test_the_service_keeps_a_client_on_one_node():
    service = render({"restProxy": {"enabled": True}, "ipFamilyPolicy": "PreferDualStack"})["Service", "chronik"]["spec"]
    assert (service["sessionAffinity"], service["ipFamilyPolicy"]) == ("ClientIP", "PreferDualStack")
    assert [port["port"] for port in service["ports"]] == [9092, 8080, 8082]


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"protocol": "SASL_SSL"}, "tls.secretName"),
        ({"external": {"type": "LoadBalancer", "hosts": ["a"]}}, "external.hosts"),
        ({"external": {"type": "NodePort", "sourceRanges": ["127.0.0.0/8"]}}, "only a LoadBalancer"),
        ({"kafka": {"log.retention.bytes": 2**53 + 1}}, "put it in quotes"),
        ({"remote": {"backupInterval": "60s"}}, "set remote.url"),
        ({"remote": {"url": "s3://b/a", "restoreFrom": "s3://b/a/"}}, "another prefix"),
        ({"remote": {"restoreAt": "2h"}}, "set remote.restoreFrom"),
        ({"podLabels": {"app.kubernetes.io/name": "other"}}, "podLabels cannot change"),
        ({"storage": {"size": "20GB"}}, "such as 20Gi"),
        ({"replicaCount": 3}, "replicaCount"),
    ],
)
def test_values_that_could_not_act_are_refused(values, named):
    with pytest.raises(AssertionError, match=named):
        render(values)
