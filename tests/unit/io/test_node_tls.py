"""Replaced TLS files, and the causes of refusals between nodes."""

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from broker.config import TlsConfig
from broker.io.node_tls import NodeCertificates, PeerRules
from broker.network.tls import Certificates
from raft.transport.refusals import NO_NODE, explain
from raft.transport.tls import channel_credentials, server_credentials
from tests.support.certificates import expire, make_authority, make_certificate


def config_of(authority, name, trusted=None, **options):
    return TlsConfig(*map(str, (*make_certificate(authority, name, **options), trusted or authority)))


def test_half_of_a_renewal_is_not_used(tmp_path):
    authority = make_authority(tmp_path)
    certificates = NodeCertificates(config_of(authority, "node"))
    old = certificates.current()
    certificate, key = make_certificate(authority, "new")
    certificate.replace(tmp_path / "node.pem")
    assert certificates.current() == old
    (tmp_path / "node.key").unlink()
    assert certificates.current() == old
    key.replace(tmp_path / "node.key")
    assert certificates.current().chain == (tmp_path / "node.pem").read_bytes() != old.chain


@pytest.mark.parametrize(("mistake", "cause"), [("authority", "issuer"), ("host", "mismatch"), ("dates", "expired"), ("trust", "issuer")])
def test_a_renewal_that_peers_would_refuse_is_not_taken(tmp_path, caplog, mistake, cause):
    authority, other = make_authority(tmp_path), make_authority(tmp_path / "other", "other")
    trusted = tmp_path / "trusted.pem"
    trusted.write_bytes(authority.read_bytes())
    certificates = NodeCertificates(config_of(authority, "node", trusted), PeerRules("" if mistake == "dates" else "127.0.0.1"))
    old = certificates.current()
    if mistake == "authority":
        for path in make_certificate(other, "node"):
            path.replace(tmp_path / path.name)
    elif mistake == "host":
        make_certificate(authority, "node", "DNS:elsewhere")
    elif mistake == "dates":
        expire(authority, tmp_path / "node.pem")
    else:
        trusted.write_bytes(other.read_bytes())
    assert certificates.current() == certificates.current() == old
    assert caplog.text.count("keeps its old certificate") == 1 and cause in caplog.text
    trusted.write_bytes(authority.read_bytes() + other.read_bytes())
    if mistake in ("host", "dates"):
        make_certificate(authority, "node")
    assert certificates.current() != old


def test_a_node_that_trusts_only_the_others_takes_any_renewal(tmp_path):
    authority, of_peers = make_authority(tmp_path), make_authority(tmp_path, "peers")
    certificates = NodeCertificates(config_of(authority, "node", of_peers), PeerRules("127.0.0.1"))
    old = certificates.current()
    make_certificate(authority, "node")
    assert certificates.current().chain != old.chain


def test_a_port_for_clients_trusts_only_the_authority_that_is_in_its_file_now(tmp_path):
    authority = make_authority(tmp_path)
    certificates = Certificates(config_of(authority, "node"))
    for content, trusted in ((b"half", "ca"), (make_authority(tmp_path, "new").read_bytes(), "new")):
        authority.write_bytes(content)
        certificates.refresh()
        assert [one["subject"] for one in certificates.context.get_ca_certs()] == [((("commonName", trusted),),)]


@pytest.mark.parametrize(
    ("server", "client", "cause"),
    [
        ("expired", "good", "this node refuses its certificate"),
        ("stranger", "good", "this node refuses its certificate"),
        ("misnamed", "good", "lacks the host"),
        ("good", "expired", "it ends the TLS handshake"),
        ("good", "stranger", "it ends the TLS handshake"),
        ("plain", "good", "without TLS"),
        ("good", "plain", NO_NODE),
    ],
)
def test_the_texts_of_grpc_are_understood(tmp_path, server, client, cause):
    authority = make_authority(tmp_path)

    def current(kind):
        signer = make_authority(tmp_path, "other") if kind == "stranger" else authority
        config = config_of(signer, kind, authority, hosts="DNS:elsewhere" if kind == "misnamed" else "IP:127.0.0.1")
        if kind == "expired":
            expire(authority, tmp_path / "expired.pem")
        return NodeCertificates(config).current

    with ThreadPoolExecutor(1) as threads:
        serving, any_port = grpc.server(threads), "127.0.0.1:0"
        port = (
            serving.add_insecure_port(any_port) if server == "plain" else serving.add_secure_port(any_port, server_credentials(current(server), True))
        )
        address = f"127.0.0.1:{port}"
        channel = grpc.insecure_channel(address) if client == "plain" else grpc.secure_channel(address, channel_credentials(current(client)()))
        serving.start()
        try:
            with channel, pytest.raises(grpc.RpcError) as raised:
                channel.unary_unary("/any/Method")(b"", timeout=60)
        finally:
            serving.stop(0).wait()
    assert cause in explain(f"{raised.value.code().name}: {raised.value.details()}", client != "plain")


def test_a_refusal_by_the_node_is_repeated_and_silence_is_none():
    assert explain("FAILED_PRECONDITION: this is node 2, not node 3", False) == "it refuses this node: this is node 2, not node 3"
    assert explain("no answer within 2000 ms", True) == explain("UNAVAILABLE: node 3 is starting or stopping", True) == ""
