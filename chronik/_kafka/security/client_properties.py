"""Reads TLS and login from the properties file of a Java or librdkafka client. It also reads the stores, which the nodes may lack."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from chronik._kafka.security.client_access import ClientAccess
from chronik._kafka.security.jaas import read_entry
from chronik._kafka.security.key_stores import read_store
from chronik._values.path import read_path
from chronik._values.properties import parse_properties
from chronik._values.text import read_text_file

PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
_SECURITY = ("security.", "ssl.", "sasl.")
_NOT_NEEDED = ("ssl.truststore.type", "ssl.keystore.type", "bootstrap.servers", "sasl.oauthbearer.method")


class _Properties:
    """Remembers which names were not asked for."""

    def __init__(self, values: Mapping[str, str]) -> None:
        self._values = values
        self.unused = set(values).difference(_NOT_NEEDED)

    def get(self, name: str, default: str = "") -> str:
        self.unused.discard(name)
        value = self._values.get(name, default)
        if re.search(r"\$\{[^}:]+:[^}]*\}", value):
            raise ValueError(f"{name} has a placeholder of config.providers; write the value itself")
        return value

    def pem(self, texts: tuple[str, ...], files: tuple[str, ...], password: str, trust: bool) -> str:
        stores = [read_store(str(read_path(path)), password, trust) for path in map(self.get, files) if path]
        return "\n".join(filter(None, (*map(self.get, texts), *stores)))


def read_values(path: Path) -> dict[str, str]:
    return {name: found.value.strip() for name, found in parse_properties(read_text_file(path, latin1=True)).items()}


def read_access(path: Path) -> tuple[ClientAccess, list[str]]:
    """Also returns the names that have no effect. Raises ValueError, without any secret, or OSError."""
    values = read_values(path)
    properties = _Properties(values)
    if "security.protocol" not in values and any(name.startswith(_SECURITY) for name in values):
        raise ValueError(f"it has settings for TLS or a login, but no security.protocol; add one of {', '.join(PROTOCOLS)}")
    protocol = properties.get("security.protocol", "PLAINTEXT").upper()
    if protocol not in PROTOCOLS:
        raise ValueError(f"security.protocol must be one of {', '.join(PROTOCOLS)}")
    tls = protocol.endswith("SSL")
    check_host = properties.get("ssl.endpoint.identification.algorithm", "https").lower() not in ("", "none")
    stores = _stores(properties) if tls else ("", "", "")
    access = ClientAccess(tls, check_host, *stores)
    if protocol.startswith("SASL"):
        access = _with_login(access, properties)
    unused = sorted(name for name in properties.unused if re.fullmatch(r"[a-z]+(\.[a-z0-9]+)+", name))  # a stray line may be part of a secret
    return access, unused


def _stores(properties: _Properties) -> tuple[str, str, str]:
    """(trusted certificates, own key with its certificates, password of that key)"""
    texts, files = ("ssl.truststore.certificates", "ssl.ca.pem"), ("ssl.truststore.location", "ssl.ca.location")
    trusted = properties.pem(texts, files, properties.get("ssl.truststore.password"), trust=True)
    if not trusted and any(map(properties.get, files)):
        raise ValueError("the trust store has no certificate")
    password = properties.get("ssl.keystore.password")
    key_texts = ("ssl.keystore.certificate.chain", "ssl.keystore.key", "ssl.certificate.pem", "ssl.key.pem")
    key = properties.pem(key_texts, ("ssl.keystore.location", "ssl.certificate.location", "ssl.key.location"), password, trust=False)
    key_password = properties.get("ssl.key.password", password)
    return trusted, key, key_password if "ENCRYPTED" in key else ""


def _with_login(access: ClientAccess, properties: _Properties) -> ClientAccess:
    mechanism = (properties.get("sasl.mechanism") or properties.get("sasl.mechanisms")).upper()
    _, options = read_entry(properties.get("sasl.jaas.config"))
    if mechanism not in MECHANISMS or options.get("tokenauth", "").lower() == "true":
        raise ValueError(f"sasl.mechanism must be one of {', '.join(MECHANISMS)}; use a user with a password, or a certificate")
    if mechanism == "OAUTHBEARER":
        return _with_client_credentials(access, properties, options)
    user, password = (options.get(name) or properties.get(f"sasl.{name}") for name in ("username", "password"))
    if not user or not password:
        raise ValueError('sasl.jaas.config is missing or not valid; write the login module, required username="NAME" password="PASSWORD" and ";"')
    return replace(access, mechanism=mechanism, user=user, password=password)


def _with_client_credentials(access: ClientAccess, properties: _Properties, options: Mapping[str, str]) -> ClientAccess:
    """`options`: of sasl.jaas.config. As in Java, a property takes precedence."""

    def get(name: str) -> str:
        return properties.get(f"sasl.oauthbearer.{name}")

    url = get("token.endpoint.url")
    user = get("client.credentials.client.id") or get("client.id") or options.get("clientId")
    password = get("client.credentials.client.secret") or get("client.secret") or options.get("clientSecret")
    if not user or not password or not url.startswith(("https://", "http://")):
        raise ValueError("OAUTHBEARER needs sasl.oauthbearer.token.endpoint.url (https or http), and clientId and clientSecret in sasl.jaas.config")
    extensions = [f"{name.removeprefix('extension_')}={value}" for name, value in options.items() if name.startswith("extension_")]
    extensions += filter(None, map(str.strip, get("extensions").split(",")))
    scope = get("scope") or options.get("scope", "")
    return replace(access, mechanism="OAUTHBEARER", user=user, password=password, token_url=url, scope=scope, extensions=tuple(extensions))
