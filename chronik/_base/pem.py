"""PEM files of certificates and keys. OpenSSL reports most mistakes in them as "PEM lib", without the file."""

from __future__ import annotations

import codecs
import re
from pathlib import Path

_MISTAKES = (
    (rb"\A(\xff\xfe|\xfe\xff)|-\0-\0-\0", "is UTF-16; save it as UTF-8"),
    (rb"\A(\x30[\x80-\x83]|\xfe\xed\xfe\xed)", "is binary (DER, PKCS #12 or JKS); convert it to PEM with openssl"),
    (rb"ENCRYPTED", "has a password; remove it with openssl pkey"),
    (rb"-----END [A-Z ]+-{10}BEGIN", "lacks a line break between two blocks"),
    (rb"-----BEGIN [A-Z ]+-----[ \t\r]*\S", "has lost its line breaks; save it with LF or CRLF"),
    (rb"(?m)^[ \t]+-----", "is indented; remove the blanks before its lines"),
    (rb"[\w+/]{20}\s*?\n[ \t\r]*\n\s*[\w+/]{20}", "has empty lines inside a block; remove them"),
    (rb"-----(BEGIN|END)[A-Z ]*[\x80-\xff]", "has no-break spaces or other typographic characters; copy the original file"),
)


def read_pem(path: str) -> bytes:
    """The content as gRPC needs it. Unlike OpenSSL, it does not skip byte order marks, which joined files have before each block."""
    return Path(path).read_bytes().replace(codecs.BOM_UTF8, b"")


def find_mistake(cert_file: str, key_file: str, ca_file: str) -> str:
    """The file that OpenSSL has probably refused, and why; "" if nothing is found."""
    for path, kind in ((cert_file, "CERTIFICATE"), (key_file or cert_file, "PRIVATE KEY"), (ca_file, "CERTIFICATE")):
        if not path:
            continue
        try:
            data = read_pem(path)
        except OSError as error:
            return f"cannot read {path}: {error.strerror}"
        for pattern, mistake in _MISTAKES:
            if re.search(pattern, data):
                return f"{path} {mistake}"
        if data.count(f"{kind}-----".encode()) < 2:
            return f"{path} has no complete {kind.lower()}"
    return ""
