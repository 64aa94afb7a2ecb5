"""Loads the key stores and trust stores that a node's configuration names."""

from __future__ import annotations

import ssl

from broker.config import KeyStores, TlsConfig
from chronik._base import tls
from chronik._base.pem import find_mistake, read_pem
from chronik._kafka.errors import TlsError
from chronik._kafka.security.key_stores import certificates_in, read_store, use_key, use_trust, with_lines


def file_versions(config: TlsConfig) -> list[tuple[int, ...]]:
    """What changes when the certificate, its key or the authorities are replaced."""
    return tls.file_versions(filter(None, (config.cert_file, config.key_file, config.ca_file)))


def load_files(context: ssl.SSLContext, config: TlsConfig) -> None:
    """Load the certificate and its key. If there are authorities, ask the other side for a certificate. Raises OSError or ValueError."""
    if config.stores is not None:
        load_key(context, config, config.stores)
        if config.checks_clients:
            load_trust(context, config, config.stores)
        return
    context.load_cert_chain(config.cert_file, config.key_file or None, password=lambda: b"")  # without it, Python would ask on the terminal
    if config.ca_file:
        context.load_verify_locations(config.ca_file)
        context.verify_mode = ssl.CERT_REQUIRED


def why_unusable(config: TlsConfig) -> str:
    """Why a port would not take what is in the files now; "" if it would."""
    try:
        load_files(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), config)
    except (OSError, ValueError) as error:
        return str(explain(config, error))
    return ""


def explain(config: TlsConfig, error: Exception) -> TlsError:
    files = ", ".join(filter(None, (config.cert_file, config.key_file, config.ca_file)))
    if config.stores is not None:
        return TlsError(f"TLS with {files or 'ssl.keystore.key'}: {error}. Check ssl.keystore.*, ssl.key.password and ssl.truststore.*")
    why = find_mistake(config.cert_file, config.key_file, config.ca_file) or (error.strerror if isinstance(error, OSError) else "") or str(error)
    return TlsError(f"TLS with {files}: {why}. The files must be readable, in PEM format, and the key without a password")


def load_key(context: ssl.SSLContext, config: TlsConfig, stores: KeyStores) -> None:
    """Raises OSError or ValueError."""
    text = stores.key_pem or "\n".join(
        read_store(path, stores.password, trust=False, key_password=stores.key_password) for path in (config.cert_file, config.key_file) if path
    )
    use_key(context, text, stores.key_password or stores.password)


def load_trust(context: ssl.SSLContext, config: TlsConfig, stores: KeyStores) -> None:
    """Ask the other side for a certificate. Raises OSError or ValueError."""
    use_trust(context, stores.trust_pem or read_store(config.ca_file, stores.trust_password, trust=True))
    context.verify_mode = ssl.CERT_OPTIONAL if stores.certificate_optional else ssl.CERT_REQUIRED


def trusting(ca_file: str, password: str) -> ssl.SSLContext:
    """A client's context that trusts only this store. Raises OSError or ValueError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    use_trust(context, read_store(ca_file, password, trust=True))
    return context


def as_pem(config: TlsConfig) -> tuple[bytes, bytes, bytes]:
    """Authorities, key without a password, and certificate chain, for gRPC. Raises OSError or ValueError."""
    stores = config.stores
    if stores is None:
        return read_pem(config.ca_file), read_pem(config.key_file), read_pem(config.cert_file)
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

    own = with_lines(stores.key_pem or read_store(config.cert_file, stores.password, trust=False, key_password=stores.key_password))
    key = load_pem_private_key(own.encode(), (stores.key_password or stores.password).encode() if "ENCRYPTED" in own else None)
    authorities = certificates_of(config, trust=True) if config.checks_clients else b""
    return authorities, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), certificates_in(own)


def certificates_of(config: TlsConfig, trust: bool) -> bytes:
    """The authorities, or the own chain, as PEM. Raises OSError or ValueError."""
    stores = config.stores or KeyStores()
    if trust:
        return certificates_in(with_lines(stores.trust_pem or read_store(config.ca_file, stores.trust_password, trust)))
    return certificates_in(with_lines(stores.key_pem or read_store(config.cert_file, stores.password, trust, stores.key_password)))
