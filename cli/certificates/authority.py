"""Makes and signs X.509 certificates. Keys are ECDSA P-256, which gRPC, browsers and all Kafka clients accept. Knows no files."""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

AUTHORITY_DAYS = 7_300
NAME_BYTES_MAX = 64
_CLOCK_SKEW = timedelta(hours=1)
_PEM = serialization.Encoding.PEM


class Pair(NamedTuple):
    """A certificate with its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def certificate_pem(self) -> bytes:
        return self.certificate.public_bytes(_PEM)

    @property
    def key_pem(self) -> bytes:
        return self.key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def read_authority(pem: bytes) -> Pair:
    """Raises ValueError."""
    try:
        certificate, key = x509.load_pem_x509_certificate(pem), serialization.load_pem_private_key(pem, None)
    except ValueError, TypeError:
        raise ValueError("it needs a certificate and a key without a password, in PEM format") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise ValueError("its key is not the ECDSA key of its certificate")
    if certificate.not_valid_after_utc < datetime.now(UTC):
        raise ValueError("it has expired")
    return Pair(certificate, key)


def new_authority(purpose: str) -> Pair:
    """Its name is unique, so that a client can trust several clusters."""
    return _sign(None, _subject(f"Chronik {purpose} {secrets.token_hex(4)}"), AUTHORITY_DAYS, [])


def for_node(authority: Pair, hosts: Sequence[str], days: int) -> Pair:
    """Nodes are also clients of each other. The unit keeps their subjects apart from those of users."""
    names = x509.SubjectAlternativeName([_host_name(host) for host in hosts])
    uses = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    subject = x509.Name([x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, "nodes"), *_subject(hosts[0][:NAME_BYTES_MAX])])
    return _sign(authority, subject, days, [names, uses])


def for_client(authority: Pair, user: str, days: int) -> Pair:
    return _sign(authority, _subject(user), days, [x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])])


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _sign(authority: Pair | None, subject: x509.Name, days: int, extensions: list[x509.ExtensionType]) -> Pair:
    """Without `authority`, the certificate is one, and signs itself."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    issuer, signer, end = subject, key, now + timedelta(days=days)
    if authority is not None:
        issuer, signer, end = authority.certificate.subject, authority.key, min(end, authority.certificate.not_valid_after_utc)
    signs = authority is None
    unused = dict.fromkeys(("content_commitment", "key_encipherment", "data_encipherment", "key_agreement", "encipher_only", "decipher_only"), False)
    builder = (
        x509.CertificateBuilder()
        .issuer_name(issuer)
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(ca=signs, path_length=0 if signs else None), critical=True)
        .add_extension(x509.KeyUsage(digital_signature=True, key_cert_sign=signs, crl_sign=signs, **unused), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    return Pair(builder.sign(signer, hashes.SHA256()), key)
