"""Warnings before certificates end."""

from dataclasses import replace

import pytest

from broker.config import KeyStores, ListenerConfig, NetworkConfig, TlsConfig, single_node
from broker.io.clock import wall_time_ms
from broker.node.health.certificate_watch import CertificateWatch
from cli.certificates import folder
from tests.support.certificates import expire, make_authority, make_certificate, make_pkcs12


def watching(directory, tls):
    return CertificateWatch(
        replace(single_node(directory), cluster_enabled=True, listeners=(ListenerConfig(tls=tls),), network=NetworkConfig(tls=tls)), spawn=None
    )


def reasons(watch, days=0):
    watch.read()
    return [one.reason.partition(" at ")[0] for one in watch.problems(wall_time_ms() + days * 86_400_000)]


@pytest.mark.parametrize(("days", "quiet", "warned"), [(825, 794, 796), (90, 70, 73)])
def test_the_notice_fits_the_lifetime(tmp_path, days, quiet, warned):
    folder.create(tmp_path / "tls", ["a"], days)
    watch = watching(tmp_path, TlsConfig(f"{tmp_path}/tls/nodes/a/node.pem", "", f"{tmp_path}/tls/ca.pem"))
    assert reasons(watch, quiet) == []
    assert reasons(watch, warned) == ["the certificate of the Kafka port expires", "the certificate of the Raft port expires"]
    assert "the authority that the Raft port trusts expired" in reasons(watch, 8_000)


def test_a_renewed_file_ends_the_warning(tmp_path):
    authority = make_authority(tmp_path)
    certificate, _ = make_certificate(authority, "node")
    expire(authority, certificate)
    store = make_pkcs12(certificate, "hush")
    watch = watching(tmp_path, TlsConfig(str(store), stores=KeyStores(password="hush")))
    assert len(reasons(watch)) == 2
    store.write_text("half")
    assert len(reasons(watch)) == 4
    make_pkcs12(make_certificate(authority, "new")[0], "hush").replace(store)
    assert reasons(watch) == []


def test_a_renewed_certificate_counts_only_with_its_key(tmp_path):
    authority = make_authority(tmp_path)
    (certificate, key), (new, new_key) = (make_certificate(authority, name) for name in ("node", "new"))
    expire(authority, certificate)
    watch = watching(tmp_path, TlsConfig(str(certificate), str(key)))
    expired = reasons(watch)
    new.replace(certificate)
    assert "the old one stays in use" in reasons(watch)[0] and reasons(watch)[1::2] == expired
    new_key.replace(key)
    assert reasons(watch) == []
