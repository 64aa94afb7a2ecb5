"""Where aiofastnet may carry TLS, and how buffers are prepared for encryption."""

import ssl
import sys
import tempfile
from itertools import pairwise
from random import Random

import aiofastnet
import pytest

from raft.fast_tls import RECORD_BYTES, join_small, library_for
from wal.system import tls_context


def test_the_library_is_used_wherever_it_can_call_openssl(monkeypatch):
    assert library_for(tls_context()) is (aiofastnet if aiofastnet.OPENSSL_DYN_LIBS else None)
    monkeypatch.setattr(aiofastnet, "OPENSSL_DYN_LIBS", None)
    assert library_for(tls_context()) is None
    monkeypatch.setitem(sys.modules, "aiofastnet", None)
    assert library_for(tls_context()) is None


def test_a_log_of_keys_is_left_to_the_event_loop(tmp_path, monkeypatch):
    monkeypatch.setenv("SSLKEYLOGFILE", str(tmp_path / "keys"))
    assert library_for(tls_context(server=True)) is None


@pytest.mark.skipif(not aiofastnet.OPENSSL_DYN_LIBS, reason="OpenSSL is built into this Python")
def test_only_a_certificate_of_the_peer_needs_a_temporary_file(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    context = tls_context(server=True)
    assert library_for(context) is aiofastnet
    context.verify_mode = ssl.CERT_OPTIONAL
    assert library_for(context) is None


def test_small_neighbours_are_joined_and_large_parts_are_not_copied():
    random = Random(1)
    for _ in range(300):
        parts = [memoryview(random.randbytes(random.choice((0, 5, RECORD_BYTES - 1, RECORD_BYTES, 40_000)))) for _ in range(random.randint(1, 6))]
        joined = join_small(parts)
        assert b"".join(joined) == b"".join(parts)
        assert [id(one) for one in joined if isinstance(one, memoryview)] == [id(one) for one in parts if len(one) >= RECORD_BYTES]
        assert not any(isinstance(one, bytes) and isinstance(following, bytes) for one, following in pairwise(joined))
