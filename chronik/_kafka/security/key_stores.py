"""Reads Kafka's key stores and trust stores: PEM (also in settings), JKS and PKCS #12. The content decides the format, not `ssl.keystore.type`."""

from __future__ import annotations

import re
import shlex
import ssl
import textwrap
from contextlib import suppress
from pathlib import Path

from chronik import _extras
from chronik._base.tls import secret_file
from chronik._kafka.security.jks import MAGIC, jks_as_pem

_JCEKS = b"\xce\xce\xce\xce"
_BLOCK = re.compile(r"(-----BEGIN [A-Z0-9 ]+-----)([\w+/=\s]*)(-----END [A-Z0-9 ]+-----)")


def check_not_jceks(path: str) -> None:
    """Raises ValueError with the command that converts the file. One that cannot be read is reported when it is loaded."""
    with suppress(OSError), open(path, "rb") as file:
        if file.read(4) == _JCEKS:
            command = shlex.join(["keytool", "-importkeystore", "-srckeystore", path, "-destkeystore", f"{path}.p12", "-deststoretype", "PKCS12"])
            raise ValueError(f"{path} is in Java's format JCEKS; convert it, and name the new file: {command}")


def use_key(context: ssl.SSLContext, text: str, password: str) -> None:
    """Present the key and chain in this PEM text. Raises OSError or ValueError."""
    for kind in ("CERTIFICATE", "PRIVATE KEY"):
        if f"{kind}-----" not in text:
            raise ValueError(f"the key store has no {kind.lower()}")
    with secret_file(with_lines(text).encode()) as path:  # OpenSSL reads keys only from files
        context.load_cert_chain(path, password=lambda: password)


def use_trust(context: ssl.SSLContext, text: str) -> None:
    """Trust the certificates in this PEM text. Raises OSError or ValueError."""
    if "CERTIFICATE-----" not in text:
        raise ValueError("the trust store has no certificate")
    context.load_verify_locations(cadata=with_lines(text))
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in Java, a trusted certificate need not be a root


def certificates_in(text: str) -> bytes:
    return "".join(f"{block[0]}\n" for block in _BLOCK.finditer(text) if "CERTIFICATE" in block[1]).encode()


def with_lines(text: str) -> str:
    """A properties file joins the lines of a value."""
    text = text.encode("ascii", "ignore").decode().replace("\\n", "\n")
    return _BLOCK.sub(lambda block: "\n".join(("", block[1], *textwrap.wrap("".join(block[2].split()), 64), block[3], "")), text)


def read_store(path: str, password: str, trust: bool, key_password: str = "") -> str:
    """The file as PEM."""
    check_not_jceks(path)
    data = Path(path).read_bytes()
    if data.startswith(MAGIC):
        return jks_as_pem(data, password, key_password, trust)
    if b"-----BEGIN " in data:
        return data.decode("latin-1")
    missing = _extras.missing("server", f"{path} is neither PEM nor JKS, and PKCS #12", only="cryptography")
    if missing:
        raise ValueError(missing)
    from cryptography.exceptions import UnsupportedAlgorithm  # slow to import
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, pkcs12

    try:
        store = pkcs12.load_pkcs12(data, password.encode() or None)
    except ValueError, UnsupportedAlgorithm:
        raise ValueError(f"ssl.{'trust' if trust else 'key'}store.password is wrong, or {path} is neither PEM nor PKCS #12") from None
    others = store.additional_certs
    if trust and store.key is not None:  # Java does not trust the chain of a key. Those certificates have no alias, or their subject as one.
        others = [one for one in others if one.friendly_name and b"=" not in one.friendly_name]
    blocks = [one.certificate.public_bytes(Encoding.PEM) for one in (store.cert, *others) if one is not None]
    if store.key is not None and not trust:
        blocks.append(store.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return b"".join(blocks).decode()
