"""The ways that other systems and other Pythons take."""

import errno
import ssl
from contextlib import suppress
from unittest.mock import Mock

import pytest

from tests.support.certificates import make_authority, make_certificate
from wal import system


@pytest.mark.parametrize(("failure", "fsyncs"), [(0, 0), (errno.ENOTSUP, 1), (errno.EIO, 0), (errno.ENOSPC, 0)])
def test_a_full_flush_is_replaced_only_where_it_is_not_supported(monkeypatch, failure, fsyncs):
    full, plain = Mock(side_effect=OSError(failure, "failed") if failure else None), Mock()
    monkeypatch.setattr(system, "fcntl", Mock(F_FULLFSYNC=51, fcntl=full))
    monkeypatch.setattr("os.fsync", plain)
    if failure and not fsyncs:
        with pytest.raises(OSError, match="failed"):
            system.flush(7)
    else:
        system.flush(7)
    full.assert_called_once_with(7, 51)
    assert plain.call_count == fsyncs


@pytest.mark.parametrize(("allowed", "expected"), [(10_240, 8_192), (256, 256)])
def test_a_refused_limit_of_descriptors_is_lowered(monkeypatch, allowed, expected):
    def set_limit(_, limits):
        if limits[0] > allowed:
            raise ValueError("current limit exceeds maximum limit")

    monkeypatch.setattr("resource.setrlimit", set_limit)
    assert system.allow_descriptors(256, 1 << 20) == expected


def test_a_plain_authority_is_accepted_and_certificates_are_still_verified(monkeypatch, tmp_path):
    def as_in_3_13(*arguments, create=ssl.create_default_context, **options):
        context = create(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", as_in_3_13)
    authority = make_authority(tmp_path, plain=True)
    files = make_certificate(authority, "node")

    def connect(trusted, name):
        client, server = system.tls_context(ca_file=str(trusted)), system.tls_context(server=True, ca_file=str(authority))
        server.verify_mode = ssl.CERT_REQUIRED
        client.load_cert_chain(*files)
        server.load_cert_chain(*files)
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        ends = [client.wrap_bio(down, up, server_hostname=name), server.wrap_bio(up, down, server_side=True)]
        for end in ends * 3:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
        return all(end.getpeercert() for end in ends)

    assert connect(authority, "localhost")
    for trusted, name in ((authority, "other.invalid"), (make_authority(tmp_path, "other"), "localhost")):
        with pytest.raises(ssl.SSLCertVerificationError):
            connect(trusted, name)
