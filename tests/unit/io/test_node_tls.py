"""Replaced TLS files, and the causes of refusals between nodes."""

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from broker.config import TlsConfig
from broker.io.node_tls import NodeCertificates
from broker.network.tls import Certificates
from raft.transport.refusals import NO_NODE, explain
from raft.transport.tls import channel_credentials, server_credentials
from tests.certificates import expire, make_authority, make_certificate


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
