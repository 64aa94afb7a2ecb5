"""Certificates for tests, made with the program openssl."""

from __future__ import annotations

import shutil
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")


def _openssl(*arguments: str | Path) -> None:
    subprocess.run(["openssl", *map(str, arguments)], check=True, capture_output=True)


def make_authority(folder: Path, name: str = "ca", plain: bool = False) -> Path:
    """Write `name`.pem and `name`.key; returns the first one. A `plain` one lacks the key usage that Python demands by default from 3.13 on."""
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    folder.mkdir(parents=True, exist_ok=True)
    usage = () if plain else ("-addext", "keyUsage=critical,keyCertSign,cRLSign")
    _openssl("req", "-x509", *_KEY, *usage, "-days", "2", "-subj", f"/CN={name}", "-keyout", folder / f"{name}.key", "-out", folder / f"{name}.pem")
    return folder / f"{name}.pem"


def make_pkcs12(certificate: Path, password: str, *options: str | Path) -> Path:
    store, key = certificate.with_suffix(".p12"), certificate.with_suffix(".key")
    _openssl("pkcs12", "-export", "-in", certificate, "-inkey", key, "-passout", f"pass:{password}", "-out", store, *options)
    return store


def expire(authority: Path, certificate: Path) -> None:
    """Sign it again, valid until yesterday."""
    old, end = x509.load_pem_x509_certificate(certificate.read_bytes()), datetime.now(UTC) - timedelta(days=1)
    key = serialization.load_pem_private_key(authority.with_suffix(".key").read_bytes(), None)
    new = x509.CertificateBuilder().issuer_name(old.issuer).subject_name(old.subject).public_key(old.public_key()).serial_number(1)
    signed = new.not_valid_before(end - timedelta(days=1)).not_valid_after(end).sign(key, hashes.SHA256())
    certificate.write_bytes(signed.public_bytes(serialization.Encoding.PEM))


def make_certificate(authority: Path, name: str, hosts: str = "IP:127.0.0.1,DNS:localhost") -> tuple[Path, Path]:
    """A certificate for `hosts`, and its private key."""
    request, certificate, key, extensions = (authority.with_name(f"{name}.{ending}") for ending in ("csr", "pem", "key", "ext"))
    extensions.write_text(f"subjectAltName={hosts}\nauthorityKeyIdentifier=keyid\n")
    _openssl("req", *_KEY, "-subj", f"/CN={name}", "-keyout", key, "-out", request)
    signer = ("-CA", authority, "-CAkey", authority.with_suffix(".key"), "-CAcreateserial")
    _openssl("x509", "-req", "-in", request, *signer, "-days", "2", "-extfile", extensions, "-out", certificate)
    return certificate, key
