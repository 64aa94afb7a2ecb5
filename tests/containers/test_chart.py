"""What the Helm chart renders, and which values it refuses (`make containers`)."""

import json
import shutil
import tomllib

import pytest
import yaml

from tests.containers.programs import run
from tests.containers.release import CHART

pytestmark = [pytest.mark.long, pytest.mark.skipif(not shutil.which("helm"), reason="needs helm")]


def render(values):
    """The objects of the release `chronik`, by kind and name."""
    text = run(["helm", "template", "chronik", CHART, "--set", "image.repository=chronik", "-f", "-"], json.dumps(values))
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(text) if one}


def test_without_moving_data_the_chart_needs_no_role_and_pods_get_no_token():
    objects = render({"moveDataOnScaleDown": False})
    assert [kind for kind, _ in objects if "Role" in kind] == []
    assert objects["ServiceAccount", "chronik"]["automountServiceAccountToken"] is False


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
