"""Decides whether Kafka's `listeners` act, and combines them with Chronik's own keys, which take precedence (ADR 72)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

import msgspec

from broker.config import ListenerConfig, TlsConfig
from broker.settings.endpoints import parse_endpoints, protocol_of
from broker.settings.listeners import build_listeners, is_listener_setting
from chronik._base.address import is_loopback, is_wildcard
from chronik._kafka.security.key_stores import check_not_jceks
from cli.config.logins import JaasFile, read_for_issuer, read_issuer, take_short_form
from cli.config.settings import Settings

_LOGINS = "sasl.enabled.mechanisms"
_KAFKA_VARIABLE = "environment KAFKA_"


def acts(settings: Settings, name: str) -> bool:
    """Whether Kafka's setting `name` was used while the configuration was loaded."""
    if name in settings.consumed:
        return True
    return (bool(settings.listeners) and is_listener_setting(name)) or read_for_issuer(settings, name)


def short_form_tls(settings: Settings) -> TlsConfig | None:
    cert_file = settings.inputs.cert_file
    return TlsConfig(cert_file, settings.inputs.key_file, settings.inputs.client_ca_file) if cert_file else None


def read_listeners(settings: Settings, jaas: JaasFile) -> None:
    """Fill `settings.listeners`, or add to its problems. `kafka_host` and `kafka_port` become those of the first open listener."""
    take_short_form(settings)
    try:
        if settings.in_worker and settings.inputs.worker_listeners:  # the supervisor has decided
            settings.listeners = msgspec.json.decode(settings.inputs.worker_listeners, type=tuple[ListenerConfig, ...])
        elif settings.values["kafka_setup"] and _names_listeners(settings.kafka):
            if settings.inputs.shared_port:
                raise ValueError("shared_port cannot be combined with listeners; remove shared_port, and set workers.count to share their ports")
            settings.listeners = tuple(_configured(settings, jaas))
            _check(settings)
    except (ValueError, msgspec.DecodeError) as error:
        if str(error) not in settings.problems:  # the controller listener is read from the same settings
            settings.problems.append(str(error))
    read_issuer(settings)
    if jaas.path and not jaas.used and settings.values["kafka_setup"]:
        settings.warnings.append("the JAAS file in KAFKA_OPTS has no effect: it serves SASL listeners with PLAIN and without sasl.jaas.config")
    if (
        jaas.names
        and settings.values["kafka_setup"]
        and (not jaas.used or any("SCRAM" in name for one in settings.listeners for name in one.mechanisms))
    ):
        settings.warnings.append("KAFKA_CLIENT_USERS acts only on PLAIN without sasl.jaas.config; create users of SCRAM with `chronik user create`")


def _names_listeners(given: Mapping[str, str]) -> bool:
    return bool(given.get("listeners") or given.get("advertised.listeners")) or protocol_of(given, "PLAINTEXT") != "PLAINTEXT"


def _configured(settings: Settings, jaas: JaasFile) -> Iterator[ListenerConfig]:
    given = settings.kafka | settings.only_in_kafka
    if not given.get("listeners"):
        given["listeners"] = "PLAINTEXT://:9092"
        if settings.kafka_origins.get("advertised.listeners", "").startswith(_KAFKA_VARIABLE):  # as Kafka's images do
            given["listeners"] = ",".join(f"{one.name}://:{one.port}" for one in parse_endpoints(given, "advertised.listeners").values())
    host, advertised_host = settings.inputs.kafka_host, settings.text("advertised_host")
    listeners = build_listeners(given, short_form_tls(settings), settings.warnings.append, jaas.users, settings.inputs.issuer_ca_file)
    for built in listeners:
        # Its address may be all that protects one of several listeners.
        stays = is_wildcard(host) or (len(listeners) > 1 and not is_wildcard(built.host) and not is_loopback(host))
        if host == "::" and not parse_endpoints(given, "listeners")[built.name].host:
            stays = False
        one = replace(built, host=built.host if stays else host, advertised_host=built.advertised_host or advertised_host)
        if one.position == 0:
            one = replace(
                one,
                port=settings.inputs.kafka_port if settings.given("kafka_port") else one.port,
                advertised_host=advertised_host or one.advertised_host,
                advertised_port=settings.inputs.advertised_port or one.advertised_port,
            )
        try:
            for path in (one.tls.cert_file, one.tls.ca_file) if one.tls is not None else ():
                check_not_jceks(path)
        except ValueError as error:
            one = replace(one, closed=str(error))
        yield one


def _check(settings: Settings) -> None:
    closed = [one.why_closed for one in settings.listeners if one.closed]
    opened = [one for one in settings.listeners if not one.closed]
    if not opened:
        settings.problems += closed or ["listeners has no listener for clients, but every node is a broker; add one, such as PLAINTEXT://:9092"]
        return
    settings.warnings += closed
    settings.values |= {"kafka_host": opened[0].host, "kafka_port": opened[0].port}
    if short_form_tls(settings) and not closed and not any(one.tls for one in opened):
        settings.problems.append("kafka_tls.cert_file is set, but no listener has the protocol SSL or SASL_SSL; change listeners, or remove it")
    if settings.kafka.get(_LOGINS) and (names := [one.name for one in opened if not one.mechanisms and not one.principal_rules]):
        from_kafka = _LOGINS in settings.properties or settings.kafka_origins[_LOGINS].startswith(_KAFKA_VARIABLE)
        # In Chronik's own sources, the setting has protected the short form.
        report = settings.warnings if from_kafka or closed or any(one.mechanisms for one in opened) else settings.problems
        report.append(f"clients of {', '.join(names)} need NO login: {_LOGINS} applies to listeners with SASL_PLAINTEXT or SASL_SSL")
