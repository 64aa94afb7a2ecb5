"""A running client reads renewed TLS files."""

import ssl
from contextlib import suppress

import pytest

from chronik._kafka.client.settings import cluster
from chronik._kafka.client.settings.cluster import ClusterSettings
from tests.support.certificates import make_authority, make_certificate


def shake_hands(client, server_files):
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(*server_files)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(back, there, server_hostname="localhost"), server.wrap_bio(there, back, server_side=True)
    for side in sides * 2:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert sides[0].getpeercert()


@pytest.mark.parametrize("setting", ["tls_ca", "client_file"])
def test_new_connections_trust_what_the_file_has_now(tmp_path, monkeypatch, caplog, setting):
    old, new = make_authority(tmp_path / "old"), make_authority(tmp_path / "new", "new")
    of_old, of_new = make_certificate(old, "node"), make_certificate(new, "node")
    trusted = tmp_path / "trusted.pem"
    trusted.write_bytes(old.read_bytes())
    (tmp_path / "client.properties").write_text(f"security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={trusted}\n")
    monkeypatch.setattr(cluster, "READ_STORES_S", 1e-9)
    monkeypatch.chdir(tmp_path)
    context = ClusterSettings.of({setting: "trusted.pem" if setting == "tls_ca" else "client.properties"}).tls()
    monkeypatch.chdir(old.parent)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(context, of_new)
    trusted.write_text("half")
    shake_hands(context, of_old)
    assert "keep the earlier certificates" in caplog.text
    trusted.write_bytes(new.read_bytes())
    shake_hands(context, of_new)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(context, of_old)
