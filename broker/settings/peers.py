"""Protects the Raft port as Kafka's settings protect the two listeners that it replaces (ADR 95). Reads no files."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from broker.config import KeyStores, ListenerConfig, Peers, TlsConfig
from broker.settings.broker import AUTHORIZER, SUPER_USERS
from broker.settings.endpoints import controller_names, protocol_of, settings_of
from broker.settings.listeners import Given, build_listeners, check_built_in, jaas_entry_of, settings_of_mechanism, trusts_the_same, with_tls
from chronik._kafka.security.credentials import MECHANISMS, PLAIN
from chronik._kafka.security.jaas import check_no_placeholder, read_entry

HOST_CHECK = "ssl.endpoint.identification.algorithm"
FileOptions = Callable[[str, str], dict[str, str]]
"""(listener, mechanism) -> the options of its login module, from outside the settings. Raises ValueError."""


def protection_between_nodes(given: Given, secured: list[str], file_options: FileOptions) -> tuple[TlsConfig | None, Peers | None]:
    """`secured`: the controller listener and that between brokers, without those in PLAINTEXT. Raises ValueError if the port would be less safe."""
    first = _encrypted(given, secured[0]) if protocol_of(given, secured[0]) == "SSL" else None
    if first is not None and first.principal_rules:
        return _for_raft(given, first), _by_certificate(given, first)
    encrypted = [_encrypted(given, name) for name in secured if protocol_of(given, name).endswith("SSL")]
    chosen = next((one for one in encrypted if one.tls is not None and one.tls.checks_clients), next(iter(encrypted), None))
    tls = _for_raft(given, chosen) if chosen else None
    if with_login := [name for name in secured if protocol_of(given, name).startswith("SASL")]:
        return tls, _by_login(given, with_login[0], file_options)
    return tls, _by_certificate(given, chosen) if chosen and chosen.principal_rules else None


def _encrypted(given: Given, name: str) -> ListenerConfig:
    mechanisms = MECHANISMS if protocol_of(given, name) == "SASL_SSL" else ()
    return with_tls(ListenerConfig(name, mechanisms=mechanisms), given, None, lambda _: None)


def _for_raft(given: Given, listener: ListenerConfig) -> TlsConfig:
    """A node is also a client, so it needs the trust store in any case. It has a certificate, so one that is requested can be required."""
    own, tls = settings_of(given, listener.name), listener.tls or TlsConfig("")
    if tls.ciphers or "TLSv1.2" not in tls.versions:
        raise ValueError("ssl.cipher.suites and ssl.enabled.protocols cannot be enforced there")
    trust_pem = own.get("ssl.truststore.certificates", "")
    stores = replace(tls.stores or KeyStores(), trust_pem=trust_pem, certificate_optional=not tls.checks_clients)
    verifies_hosts = own.get(HOST_CHECK) != ""  # an empty value turns it off
    return replace(tls, ca_file=own.get("ssl.truststore.location", ""), stores=stores, verifies_hosts=verifies_hosts)


def _super_users(given: Given) -> tuple[str, ...]:
    principals = (one.strip() for one in given.get(SUPER_USERS, "").split(";"))
    return tuple(one.removeprefix("User:") for one in principals if one.startswith("User:"))


def _by_certificate(given: Given, listener: ListenerConfig) -> Peers | None:
    """Without an authorizer, Kafka takes every trusted certificate for a node, too."""
    if not given.get(AUTHORIZER):
        return None
    check_built_in(settings_of(given, listener.name), "principal.builder.class")  # it may tell apart certificates with the same subject
    general = TlsConfig(
        "", ca_file=given.get("ssl.truststore.location", ""), stores=KeyStores(trust_pem=given.get("ssl.truststore.certificates", ""))
    )
    shared = trusts_the_same(listener.tls, [general, *(one.tls for one in build_listeners(given, None, lambda _: None))])
    return Peers(principal_rules=listener.principal_rules, super_users=_super_users(given), trust_is_shared=shared)


def _by_login(given: Given, name: str, file_options: FileOptions) -> Peers:
    """ACLs can be switched on at any time, so other users are nodes only if they are super users."""
    setting = "sasl.mechanism.controller.protocol" if name in controller_names(given) else "sasl.mechanism.inter.broker.protocol"
    mechanism = given.get(setting, "GSSAPI").upper()  # Kafka's default
    if mechanism not in MECHANISMS:
        raise ValueError(f"{setting} is {mechanism}, but nodes log in only with {', '.join(MECHANISMS)}")
    own = settings_of_mechanism(settings_of(given, name), mechanism)
    check_built_in(own, "sasl.server.callback.handler.class")
    options = read_entry(text)[1] if (text := jaas_entry_of(settings_of(given, name), mechanism)) else file_options(name, mechanism)
    user, password = options.get("username", ""), options.get("password", "")
    if not user or not password:
        entry = f"listener.name.{name.lower()}.{mechanism.lower()}.sasl.jaas.config"
        raise ValueError(f'this node has no login: neither {entry} nor a JAAS file is valid and has username="NAME" password="PASSWORD"')
    listed = {one: options[f"user_{one}"] for one in (user, *_super_users(given)) if mechanism == PLAIN and options.get(f"user_{one}")}
    check_no_placeholder((password, *listed.values()))
    return Peers(user, password, {user: password} | listed)
