"""Certificates between nodes are renewed while the nodes run, also after they have expired."""

import json
import subprocess

import pytest

from cli.exits import Exit
from tests.integration.support.commands import kraft_ctl
from tests.support.certificates import expire, make_authority, make_certificate
from tests.support.processes import ProcessCluster, wait_until


def reasons(node):
    try:
        return " ".join(json.loads(node.get("/health")[1]).get("reasons", ()))
    except OSError:
        return "it does not answer"


def all_reachable(cluster):
    return all(one["reachable"] for node in cluster.nodes.values() for one in json.loads(node.get("/admin/cluster/members")[1]))


@pytest.mark.slow
def test_an_expired_certificate_is_named_and_a_new_authority_needs_no_restart(tmp_path):
    old, new = make_authority(tmp_path / "old"), make_authority(tmp_path / "new", "new")
    trusted = tmp_path / "trusted.pem"
    trusted.write_bytes(old.read_bytes())
    cluster = ProcessCluster(tmp_path)
    files = {number: make_certificate(old, f"node{number}") for number in cluster.nodes}
    for number, node in cluster.nodes.items():
        paths = {"CERT": files[number][0], "KEY": files[number][1], "CA": trusted}
        node.environment = node.environment | {f"CHRONIK_CLUSTER_NETWORK_TLS_{name}_FILE": str(path) for name, path in paths.items()}
    with cluster:
        first, second, third = cluster.nodes.values()
        third.terminate()
        expire(old, files[3][0])
        third.start()
        wait_until("the cause on another node", lambda: "this node refuses its certificate" in reasons(first))
        wait_until("the cause on the node itself", lambda: "it ends the TLS handshake" in reasons(third))

        trusted.write_bytes(new.read_bytes())
        for number in cluster.nodes:
            for renewed, path in zip(make_certificate(new, f"node{number}"), files[number], strict=True):
                renewed.replace(path)
        third.wait_ready()
        second.kill()  # its connections were still those of the old certificates
        second.start()
        second.wait_ready()
        wait_until("all nodes to reach each other", lambda: all_reachable(cluster))
        wait_until("the end of the warning", lambda: "expired" not in reasons(third))
        assert cluster.surprises() == []


@pytest.mark.slow
def test_a_renewal_that_would_part_the_nodes_is_reported_while_they_run(tmp_path):
    old, new = make_authority(tmp_path / "old"), make_authority(tmp_path / "new", "new")
    cluster = ProcessCluster(tmp_path, 2)
    files = {number: (*make_certificate(old, f"node{number}"), tmp_path / f"trusted{number}.pem") for number in cluster.nodes}
    for number, node in cluster.nodes.items():
        files[number][2].write_bytes(old.read_bytes())
        paths = dict(zip(("CERT", "KEY", "CA"), files[number], strict=True))
        node.environment = node.environment | {f"CHRONIK_CLUSTER_NETWORK_TLS_{name}_FILE": str(path) for name, path in paths.items()}
    with cluster:
        first, second = cluster.nodes.values()
        for renewed, path in zip(make_certificate(new, "node1"), files[1], strict=False):
            renewed.replace(path)
        wait_until("the refusal", lambda: "the old one stays in use: the other nodes would refuse it" in reasons(first))
        assert kraft_ctl(cluster, "health").returncode == 1
        check = subprocess.run([*first.program, "config", "check"], env=first.settings(), capture_output=True, text=True, check=True)
        assert "would refuse its certificate" in check.stderr
        second.kill()
        second.start()
        second.wait_ready()

        files[1][2].write_bytes(old.read_bytes() + new.read_bytes())  # on one node only
        wait_until("the other node's report", lambda: "no new one can be made to node 1" in reasons(second))
        files[2][2].write_bytes(files[1][2].read_bytes())
        wait_until("the end of both", lambda: "certificate" not in reasons(first) + reasons(second))
        assert cluster.surprises() == []


@pytest.mark.parametrize("stream", ["loop", "grpcio"])
@pytest.mark.parametrize("mistake", ["has a password", "key values mismatch", "No such file"])
def test_a_key_that_cannot_be_used_is_named(tmp_path, stream, mistake):
    authority = make_authority(tmp_path)
    certificate, key = make_certificate(authority, "node")
    wrong = tmp_path / "wrong.key"
    if mistake == "has a password":
        subprocess.run(["openssl", "pkey", "-in", key, "-aes256", "-passout", "pass:secret", "-out", wrong], check=True)
    elif mistake == "key values mismatch":
        make_certificate(authority, "wrong")
    keys = {"STREAM": stream, "TLS_CERT_FILE": certificate, "TLS_KEY_FILE": wrong, "TLS_CA_FILE": authority}
    node = ProcessCluster(tmp_path).nodes[1]
    node.start(**{f"CHRONIK_CLUSTER_NETWORK_{name}": str(value) for name, value in keys.items()})
    try:
        assert node.process.wait(60) == Exit.USAGE, node.log_tail()
    finally:
        node.kill()
    last = node.log.read_text().splitlines()[-1]
    assert str(wrong) in last and mistake in last and "unix-abstract" not in node.log.read_text()
