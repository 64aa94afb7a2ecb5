"""Reads Java's key store format JKS."""

from __future__ import annotations

import hashlib
import hmac
import io
import ssl

MAGIC = b"\xfe\xed\xfe\xed"
_KEY, _TRUSTED = 1, 2
_DIGEST_BYTES = 20
_DIGEST_SALT = b"Mighty Aphrodite"


class _Reader(io.BytesIO):
    def take(self, size: int) -> bytes:
        if size > len(self.getvalue()) - self.tell():
            raise ValueError("the JKS store is cut short or damaged")
        return self.read(size)

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size))

    def field(self, length_bytes: int) -> bytes:
        return self.take(self.number(length_bytes))

    def der_content(self) -> bytes:
        _, length = self.take(2)
        return self.take(length) if length < 0x80 else self.field(length - 0x80)

    def certificate(self) -> str:
        self.field(2)  # the type, X.509
        return ssl.DER_cert_to_PEM_cert(self.field(4))


def jks_as_pem(data: bytes, password: str, key_password: str, trust: bool) -> str:
    """The trusted certificates, or the first key with its chain. Raises ValueError.

    As in Java, the checksum is verified only with a password, and of a key's chain only the first certificate is trusted.
    """
    body, digest = data[:-_DIGEST_BYTES], data[-_DIGEST_BYTES:]
    if password and not hmac.compare_digest(_digest(password, _DIGEST_SALT + body), digest):
        raise ValueError(f"ssl.{'trust' if trust else 'key'}store.password is wrong, or the JKS store is damaged")
    reader = _Reader(body[len(MAGIC) :])
    if reader.number(4) != 2:
        raise ValueError("the JKS store has an unknown version; convert it to PKCS #12 with keytool")
    trusted = []
    for _ in range(reader.number(4)):
        kind, _alias, _created_ms = reader.number(4), reader.field(2), reader.number(8)
        if kind == _TRUSTED:
            trusted.append(reader.certificate())
        elif kind == _KEY:
            key, chain = reader.field(4), [reader.certificate() for _ in range(reader.number(4))]
            if not trust:
                return "".join(chain) + _private_key(key, key_password or password)
            trusted += chain[:1]
        else:
            raise ValueError("the JKS store has an entry of an unknown kind")
    return "".join(trusted)


def _private_key(encrypted_info: bytes, password: str) -> str:
    """The entry holds a salt, the key XORed with a chain of digests, and a checksum."""
    info = _Reader(_Reader(encrypted_info).der_content())
    _algorithm, data = info.der_content(), info.der_content()
    block, encrypted, check = data[:_DIGEST_BYTES], data[_DIGEST_BYTES:-_DIGEST_BYTES], data[-_DIGEST_BYTES:]
    stream = bytearray()
    while len(stream) < len(encrypted):
        block = _digest(password, block)
        stream += block
    key = bytes(left ^ right for left, right in zip(encrypted, stream, strict=False))
    if not hmac.compare_digest(_digest(password, key), check):
        raise ValueError("ssl.key.password is wrong or missing")
    return ssl.DER_cert_to_PEM_cert(key).replace(" CERTIFICATE-", " PRIVATE KEY-")


def _digest(password: str, data: bytes) -> bytes:
    return hashlib.sha1(password.encode("utf-16-be") + data).digest()
