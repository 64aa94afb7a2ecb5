"""Builds the listeners for clients from Kafka's settings. One whose security cannot be enforced is closed, with the reason. Reads no files."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace

from broker.config import TLS_VERSIONS, KeyStores, ListenerConfig, TlsConfig
from broker.security.principals import parse_rules
from broker.settings.endpoints import controller_names, items, parse_endpoints, protocol_of, settings_of
from broker.settings.issuers import issuer_of
from chronik._base.address import is_wildcard
from chronik._kafka.security.credentials import MECHANISMS, OAUTHBEARER, PLAIN
from chronik._kafka.security.jaas import plain_users

Given = Mapping[str, str]
Warn = Callable[[str], None]
FileUsers = Callable[[str], dict[str, str] | None]

_READ = re.compile(
    r"""(advertised\.)?listeners|listener\.security\.protocol\.map|(listener\.name\..+\.)?(sasl\.(enabled\.mechanisms|jaas\.config)
    |connections\.max\.reauth\.ms|ssl\.((key|trust)store\.(location|password|type)|keystore\.(key|certificate\.chain)|truststore\.certificates
    |key\.password|client\.auth|principal\.mapping\.rules|enabled\.protocols|cipher\.suites))""",
    re.VERBOSE,
)
_BUILT_IN = re.compile(
    r"org\.apache\.kafka\.[\w.]+\.(DefaultKafkaPrincipalBuilder|DefaultSslEngineFactory|(PlainServer|ScramServer|OAuthBearerValidator)CallbackHandler)"
)
_IMPLEMENTED = (*MECHANISMS, OAUTHBEARER)
_SUITES_1_3 = ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256")
_SUITES_1_2 = {
    f"TLS_ECDHE_{key}_WITH_{suite.removeprefix('TLS_')}": f"ECDHE-{key}-{name}"
    for key in ("RSA", "ECDSA")
    for suite, name in zip(_SUITES_1_3, ("AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305"), strict=True)
}
"""OpenSSL's names."""


def is_listener_setting(name: str) -> bool:
    return _READ.fullmatch(name) is not None


def build_listeners(
    given: Given, default_tls: TlsConfig | None, warn: Warn, file_users: FileUsers = lambda _: None, issuer_ca_file: str = ""
) -> list[ListenerConfig]:
    """`default_tls`: for listeners without a key store. `file_users(listener)`: those of a JAAS file.

    Raises ValueError for invalid names, addresses and protocols.
    """
    bound, advertised, controllers = parse_endpoints(given, "listeners"), parse_endpoints(given, "advertised.listeners"), controller_names(given)
    if unknown := sorted(advertised.keys() - {*bound, *controllers}):
        raise ValueError(f"advertised.listeners has {unknown[0]}, but listeners has only {', '.join(bound)}; use the same names in both")
    for setting in given:
        if setting.startswith("listener.name.") and is_listener_setting(setting) and all(len(settings_of({setting: ""}, one)) == 1 for one in bound):
            warn(f"{setting} has no effect, because listeners has only {', '.join(bound)}")
    found: list[ListenerConfig] = []
    for name, own in bound.items():
        if name in controllers:
            continue
        protocol, (_, host, port) = protocol_of(given, name), advertised.get(name, own)
        listener = ListenerConfig(name, own.host or "0.0.0.0", own.port, "" if is_wildcard(host) else host, 0 if port == own.port else port)
        try:
            check_built_in(settings_of(given, name), "principal.builder.class")
            if protocol.startswith("SASL"):
                listener = _with_logins(listener, settings_of(given, name), warn, file_users, issuer_ca_file)
            if protocol.endswith("SSL"):
                listener = with_tls(listener, given, default_tls, warn)
        except ValueError as error:
            listener = replace(listener, closed=str(error))
        found.append(replace(listener, position=len(found)))
    return found


def trusts_the_same(tls: TlsConfig | None, others: list[TlsConfig | None]) -> bool:
    """Whether one of `others` names the same trust store."""
    own, *stores = (one and (one.ca_file or (one.stores and one.stores.trust_pem)) for one in (tls, *others))
    return bool(own) and own in stores


def check_built_in(own: Given, setting: str) -> None:
    if own.get(setting) and not _BUILT_IN.fullmatch(own[setting]):
        raise ValueError(f"{setting} names a Java class, which cannot run here; remove the setting if you can do without it")


def settings_of_mechanism(own: Given, mechanism: str) -> dict[str, str]:
    """The settings of a listener as `mechanism` sees them: `<mechanism>.x` replaces `x`."""
    prefix = re.compile(mechanism.replace("-", "[._-]") + r"\.", re.IGNORECASE)
    return {**own, **{name[match.end() :]: text for name, text in own.items() if (match := prefix.match(name))}}


def jaas_entry_of(own: Given, mechanism: str) -> str:
    """Kafka ignores a `sasl.jaas.config` without the mechanism in its name. Such an entry is often that of a client."""
    return settings_of_mechanism({**own, "sasl.jaas.config": ""}, mechanism)["sasl.jaas.config"]


def _with_logins(listener: ListenerConfig, own: Given, warn: Warn, file_users: FileUsers, issuer_ca_file: str) -> ListenerConfig:
    wanted = items(own.get("sasl.enabled.mechanisms", "").upper()) or ["GSSAPI"]  # Kafka's default
    mechanisms = tuple(one for one in _IMPLEMENTED if one in wanted)
    if missing := ", ".join(one for one in wanted if one not in _IMPLEMENTED):
        if not mechanisms:
            raise ValueError(f"logins with {missing} are not implemented; set sasl.enabled.mechanisms to some of {', '.join(_IMPLEMENTED)}")
        warn(f"listener {listener.name} offers only {', '.join(mechanisms)}: logins with {missing} are not implemented")
    users, issuer, lifetimes_ms = None, None, {}
    unusable: dict[str, str] = {}
    for mechanism in mechanisms:
        its = settings_of_mechanism(own, mechanism)
        try:
            check_built_in(its, "sasl.server.callback.handler.class")
            if text := its.get("connections.max.reauth.ms"):
                if not re.fullmatch("[0-9]{1,18}", text):
                    raise ValueError(f"connections.max.reauth.ms is {text!r}; write a number of milliseconds")
                lifetimes_ms[mechanism] = int(text)
            if mechanism == OAUTHBEARER:
                issuer = issuer_of(its, issuer_ca_file, warn)
            if mechanism == PLAIN:
                users = plain_users(entry) if (entry := jaas_entry_of(own, mechanism)) else file_users(listener.name)
                if users is None and its.get("sasl.jaas.config"):
                    users = plain_users(its["sasl.jaas.config"])
                elif own.get("sasl.jaas.config"):
                    warn(f"as in Kafka, a sasl.jaas.config without `plain.` before it gives listener {listener.name} no users")
                if not users:
                    accepted = "the users of `chronik user`" if users is None else "nobody"
                    warn(f"listener {listener.name} has no users in sasl.jaas.config or a JAAS file; PLAIN accepts {accepted}")
        except ValueError as error:
            unusable[mechanism] = str(error)
    mechanisms = tuple(one for one in mechanisms if one not in unusable)
    if not mechanisms:
        raise ValueError("; ".join(dict.fromkeys(unusable.values())))
    if PLAIN in unusable:
        users = {}  # a setting of the cluster can still switch PLAIN on
    for mechanism, why in unusable.items():
        warn(f"listener {listener.name} does not offer {mechanism}: {why}")
    return replace(listener, mechanisms=mechanisms, plain_users=users, lifetimes_ms=lifetimes_ms, issuer=issuer, unusable=tuple(unusable))


def _client_auth(listener: ListenerConfig, given: Given, default: str, warn: Warn) -> str:
    setting = "ssl.client.auth"
    own, general = settings_of({**given, setting: ""}, listener.name)[setting].lower(), given.get(setting, "").lower()
    if listener.mechanisms and not own and general not in ("", "none"):  # KIP-684
        warn(f"as in Kafka, {setting} does NOT apply to {listener.name}, which has logins; set listener.name.{listener.name.lower()}.{setting}")
        general = ""
    if default == "required" and not own and general not in ("", default):
        warn(f"{setting} is overridden by kafka_tls.client_ca_file; for an exception, set listener.name.{listener.name.lower()}.{setting}")
        general = ""
    value = own or general or default
    if value not in ("none", "requested", "required"):
        raise ValueError(f"{setting} is {value!r}; write required, requested or none")
    return value


def with_tls(listener: ListenerConfig, given: Given, default: TlsConfig | None, warn: Warn) -> ListenerConfig:
    own, default = settings_of(given, listener.name), default or TlsConfig("")

    def get(name: str) -> str:
        return own.get(f"ssl.{name}", "")

    check_built_in(own, "ssl.engine.factory.class")
    for store, inline in (("keystore", "keystore.key"), ("truststore", "truststore.certificates")):
        if get(f"{store}.location") and get(inline):
            raise ValueError(f"it has both ssl.{store}.location and ssl.{inline}; remove one")
    key_pem = get("keystore.certificate.chain") + get("keystore.key")
    files = TlsConfig(get("keystore.location")) if key_pem or get("keystore.location") else default
    if not files.cert_file and not key_pem:
        raise ValueError("it has no certificate; set ssl.keystore.location, or ssl.keystore.key and ssl.keystore.certificate.chain")
    auth = _client_auth(listener, given, "required" if default.ca_file else "none", warn)
    trust_pem = ca_file = rules = ""
    if auth != "none":
        trust_pem = get("truststore.certificates")
        ca_file = "" if trust_pem else get("truststore.location") or default.ca_file
        if not trust_pem and not ca_file:
            raise ValueError(f"ssl.client.auth is {auth}, but no authority is trusted; set ssl.truststore.location")
        rules = "" if listener.mechanisms else get("principal.mapping.rules") or "DEFAULT"
        parse_rules(rules)
    stores = KeyStores(key_pem, trust_pem, get("keystore.password"), get("key.password"), get("truststore.password"), auth == "requested")
    versions, ciphers = _algorithms(items(get("enabled.protocols")), items(get("cipher.suites")))
    return replace(listener, tls=replace(files, ca_file=ca_file, stores=stores, versions=versions, ciphers=ciphers), principal_rules=rules)


def _algorithms(protocols: list[str], suites: list[str]) -> tuple[tuple[str, ...], str]:
    """Versions, and suites of TLS 1.2. Python cannot select among the suites of TLS 1.3, so that version needs all of them."""
    ciphers = ":".join(_SUITES_1_2[one] for one in suites if one in _SUITES_1_2)
    has_suites = {"TLSv1.2": bool(ciphers), "TLSv1.3": set(suites).issuperset(_SUITES_1_3)}
    versions = tuple(one for one in TLS_VERSIONS if one in (protocols or TLS_VERSIONS) and (not suites or has_suites[one]))
    if not versions:
        advice = f"allow TLSv1.2 with an ECDHE suite of GCM or ChaCha20, or TLSv1.3 with all of {', '.join(_SUITES_1_3)}"
        raise ValueError(f"ssl.enabled.protocols and ssl.cipher.suites allow nothing that can be enforced; {advice}")
    return versions, ciphers
